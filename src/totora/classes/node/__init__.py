"""Runs replicated objects in a node. The node knows this package only through `state.node.plugin`.

- `advancing`: lets time pass at once on the only node of a test: `Service.advance`.
- `apply`: applies the log to objects.
- `checking`: the `CheckingSide` of replicated objects, for the simulator and `totora run --dev`.
- `execution`: the leader executes the commands of transactional classes, and appends their effects.
- `health`: measures the application.
- `hooks`: checks that each call of a node runs the body of the method of a replicated object.
- `job_types`: writes the types of jobs to the log when releases differ in them.
- `plugin`: the `NodeSide` of replicated objects.
- `replica`: what objects add to the comparison of replicas and to upgrades.
- `requests`: checks the calls of other releases.
- `requirements`: writes to the log which rules of totora a state machine depends on, so that no older node takes part.
- `runtime`: the parts that a running node has only for replicated objects.
- `settled_state`: lets totora's own servers look at all objects of a running node at one position of its log.
- `testing`: runs replicated objects in the node of `Service.testing`.
- `threads`: gives threads to code of the user.
- `timers`: runs timers at the leader.
- `user_code`: analyzes the code of users: where it may run, what its snapshots may miss, and its mistakes.
"""
