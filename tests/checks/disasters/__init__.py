"""The situations of disasters_check.py, by subject."""
