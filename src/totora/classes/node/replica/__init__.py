"""What only execution on every node needs: the replay of old commands, and tentative migrations."""
