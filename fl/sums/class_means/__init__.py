"""Differentially private classifier heads from the class means of embeddings, and each site's blend with its data."""
