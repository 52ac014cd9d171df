"""Finds the task that an earlier, equal call or command has published, whatever the defaults were then."""
