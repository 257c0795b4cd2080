"""Whether a release can use the data of a log: the diffs find its edits, `judging` decides, and `wording` explains."""
