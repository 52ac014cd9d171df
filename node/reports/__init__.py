"""Analysis results, scores and clusters as text, tables, files and figures, shared by all front ends."""
