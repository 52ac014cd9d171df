"""Files, archives, optional packages and progress callbacks; nothing here knows about learning."""
