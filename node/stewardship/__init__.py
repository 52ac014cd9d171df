"""The owner's reviews and actions, shared by the commands and the dashboard. It neither prints nor prompts."""
