"""The types of user data: their schemas, their compatibility between programs, and lossless encoding."""
