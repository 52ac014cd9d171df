"""The commands for a site's datasets, recipes, encoders and approvals."""
