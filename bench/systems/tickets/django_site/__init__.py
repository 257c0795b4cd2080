"""An ordinary project of Django with one page, and a visitor who requests it."""
