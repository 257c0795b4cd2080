"""The replicated data as bytes, and the changes that the log makes to it. It knows no class of the user."""
