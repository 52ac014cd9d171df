"""Weight formats, compression and exact arithmetic. Start at `weights`."""
