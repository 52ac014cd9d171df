"""What all commands share: options, errors, output and sending a transaction. Start at `options`."""
