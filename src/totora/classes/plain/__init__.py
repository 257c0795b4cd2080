"""What only execution on every node needs: plain classes, and their conversion to transactional ones."""
