"""One running node: carries out the effects of the engine, serves clients, applies entries to the state machine."""
