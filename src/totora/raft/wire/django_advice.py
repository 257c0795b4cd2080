"""Explains Django's errors in a process of totora, which unlike a view or a test does not set Django up."""


def django_advice(kind: str, text: str) -> str | None:
    """Return advice if this error shows that Django is not set up, or else None.

    kind: the class of the error, as `module:name`.
    """
    if kind == "django.core.exceptions:ImproperlyConfigured" and "DJANGO_SETTINGS_MODULE" in text:
        return (
            "The process of `totora run` lacks Django's settings, unlike your views and tests: set "
            "DJANGO_SETTINGS_MODULE in its environment, or at the top of the module with your Service."
        )
    if kind == "django.core.exceptions:AppRegistryNotReady":
        return (
            "`totora run` does not call django.setup(), unlike your views and tests: use models and "
            "translations in views and workers, and pass their values to the command."
        )
    return None
