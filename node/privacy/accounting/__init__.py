"""Privacy accounting: budgets, the history of releases, and their recovery from the chain."""
