"""What only execution on every node needs: the replay of old commands, and the trial of migrations."""
