"""The rules that clip or reject implausible updates, sums and labels. Start at `verdicts`."""
