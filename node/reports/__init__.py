"""Analysis results and pay statements as text, tables, files and figures, shared by all front ends."""
