"""The presentation of analysis results as text, tables, files and figures, shared by all front ends."""
