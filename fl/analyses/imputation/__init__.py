"""Multiple imputation of a regression's numeric columns, from pooled sums."""
