"""Definitions that only released programs use, in one module for each module that they left."""
