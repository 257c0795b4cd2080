"""Logins, tokens and rights of etcd's users."""
