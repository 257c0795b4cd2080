"""Where a value can be inside another: the outer annotation and the outer value."""

PLACES = {
    "alone": (lambda hint: hint, lambda value: value),
    "in a list": (lambda hint: list[hint], lambda value: [value]),
    "in a dictionary": (lambda hint: dict[int, hint], lambda value: {7: value}),
    "in a tuple or None": (lambda hint: tuple[str, hint] | None, lambda value: ("a", value)),
}
