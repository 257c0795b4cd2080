"""The tables of the forum."""

# pyright: basic

from django.db import models

from bench.systems.site_tables import generate_models


class Topic(models.Model):  # type: ignore[misc]
    title = models.CharField(max_length=200, unique=True)


class Post(models.Model):  # type: ignore[misc]
    topic = models.ForeignKey(Topic, models.CASCADE)
    created = models.DateTimeField(db_index=True)
    slug = models.CharField(max_length=50)
    body = models.TextField()


class Vote(models.Model):  # type: ignore[misc]
    post = models.ForeignKey(Post, models.CASCADE)
    voter = models.IntegerField(db_index=True)


# With these, the site has 100 tables. They stay empty.
generate_models(__name__, (Topic, Post, Vote), 97)
