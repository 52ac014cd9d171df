"""Small modules that know nothing of the chain or of learning: the clock, formatting, signals and private files."""
