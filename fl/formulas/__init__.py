"""Model formulas and analysis plans as data: a parser, the closed list of terms that it compiles to, and their values.

Formula text is never evaluated. Only the compiled terms are published, and every node validates them again.
"""
