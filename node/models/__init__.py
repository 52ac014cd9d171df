"""This site's models: their files and scores, the task that it serves, and their retention."""
