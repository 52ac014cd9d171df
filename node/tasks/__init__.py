"""Task settings and task files, publishing tasks, and choosing which ones to take."""
