"""Scripts of the runs on the page 'Raft by watching'. The documentation plays them with real nodes whenever it is built."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from totora.config import Settings
from totora.player.data import KINDS, page_data
from totora.player.server import Server
from totora.sim import Cluster
from totora.sim.recording import Recording, contents
from totora.trace.records import Started, Step, load_record

__all__ = ["RUNS", "Run", "page_of"]

DELAY_S: Final = 0.03
"""The delay between nodes. It is long enough for a script to act while a message is on its way."""

DATAGRAMS: Final = Settings(transport="udp", segment_bytes=64 << 10)
"""With datagrams, a partition loses messages. A stream would deliver them later."""


class Story:
    """Takes the notes of a run, and tells its script what the player shows, so that the script can check them."""

    def __init__(self, cluster: Cluster, recording: Recording) -> None:
        self._cluster, self._recording = cluster, recording

    def note(self, text: str) -> None:
        self._recording.note(text)

    def shows(self, *beginnings: str, with_heartbeats: bool = False) -> bool:
        """Whether the rows since the last note include captions that begin with these texts, in this order.

        with_heartbeats: also count the events that the player hides until the reader ticks 'Show heartbeats'.
        """
        lines, notes = self._recording.lines, self._recording.notes
        data = page_data(lines, (), notes, contents(self._cluster.world))
        captions = [
            data["texts"][number]
            for kind, number in zip(data["kinds"], data["short"], strict=True)
            if with_heartbeats or KINDS[kind] != "routine"
        ]
        remaining = iter(captions[captions.index(notes[-1].text) :] if notes else captions)
        return all(any(caption.startswith(text) for caption in remaining) for text in beginnings)

    def holders(self, value: str) -> set[int]:
        """Return the nodes whose logs have this entry, whether it is committed or not."""
        (key,) = (key for key, text in contents(self._cluster.world).items() if text == value)
        return {id for id, log in self._logs().items() if key in log}

    def equal_to(self, id: int) -> set[int]:
        """Return the nodes that have the same log as this one."""
        logs = self._logs()
        return {other for other in logs if logs[other] == logs[id]}

    def first_index(self, id: int) -> int:
        """Return the index at which the player now begins the log of this node."""
        changes = page_data(self._recording.lines, (), (), {})["logs"]
        return 1 + [base for _, node, _, base, _ in changes if node == id and base is not None][-1]

    def _logs(self) -> dict[int, set[tuple[int, int]]]:
        """Return the index and term of each node's entries. They come from the trace, because a node may be down."""
        servers = {id: Server(self._cluster.ids) for id in self._cluster.ids}
        for record in map(load_record, self._recording.lines):
            if isinstance(record, Started):
                servers[record.node].started(record)
            elif isinstance(record, Step):
                servers[record.node].stepped(record)
        return {
            id: {(index, term) for first, last, term in server.log for index in range(first, last + 1)}
            for id, server in servers.items()
        }


class Run(NamedTuple):
    """One run. The seed decides who is elected; a script asserts what each note says."""

    title: str
    script: Callable[[Cluster, Story], object]
    seed: int = 0
    size: int = 3
    settings: Settings = DATAGRAMS


def page_of(run: Run) -> str:
    """Play a run, and return its page."""
    recording = Recording()
    with Cluster(run.size, seed=run.seed, settings=run.settings, record=recording) as cluster:
        for one in cluster.ids:
            for other in cluster.ids[one:]:
                cluster.distance(one, other, DELAY_S)
        run.script(cluster, Story(cluster, recording))
        return recording.page(run.title, cluster.world)


def proposal(value: str, timeout_s: float = 60) -> Callable[[Any], Any]:
    return lambda node: node.propose(value, timeout_s=timeout_s)


def election(cluster: Cluster, story: Story) -> None:
    # If all start at once, all ask for votes at once, and the first term has no leader.
    for id in cluster.ids:
        cluster.start(id).advance(0.05)
    first = cluster.leader()
    assert cluster.status(first).term == 1
    assert all(story.shows(f"{id} votes for {first}") for id in cluster.others(first))
    story.note(
        f"Three nodes started. Node {first} asked for votes and got them, so it is the leader of the others."
    )
    cluster.propose("tea", at=first)
    cluster.advance(0.2)
    assert all(cluster.values(id) == ["tea"] for id in cluster.ids)
    story.note(
        f"A client sent 'tea' to node {first}, which copied it to the others. All have it, so it is safe."
    )
    cluster.lose_power(first)
    second = cluster.leader()
    assert story.shows(f"{first} loses power", f"{second} has heard no leader", f"{second} is the leader")
    story.note(f"Node {first} lost power. The others noticed the silence, and elected node {second}.")
    cluster.propose("milk", at=second)
    cluster.advance(0.2)
    assert story.holders("milk") == cluster.others(first)
    assert cluster.values(second) == ["tea", "milk"]
    story.note("Two of three nodes are a majority, so they can go on: 'milk' is safe, too.")
    cluster.start(first).settle()
    assert cluster.role(first) == "follower"
    assert cluster.values(first) == ["tea", "milk"]
    story.note(f"Node {first} came back as a follower, and got what it had missed.")


def split_vote(cluster: Cluster, story: Story) -> None:
    leader = cluster.start().leader()
    one, other = sorted(cluster.settle().others(leader))
    assert cluster.role(leader) == "leader"
    story.note(f"Node {leader} is the leader.")
    cluster.lose_power(leader)
    cluster.expect(lambda: cluster.role(one) == cluster.role(other) == "candidate", "two candidates")
    term = cluster.status(one).term
    assert cluster.status(other).term == term
    story.note(
        f"Node {leader} lost power. Nodes {one} and {other} noticed it at almost the same time. Both want to lead now."
    )
    cluster.expect(lambda: cluster.role(one) != "candidate" or cluster.role(other) != "candidate")
    assert story.shows(f"{one} gives {other} no vote: it voted for {one}")
    assert story.shows(f"{other} gives {one} no vote: it voted for {other}")
    assert "leader" not in map(cluster.role, cluster.ids)
    story.note("Each has voted for itself, and has no second vote in this term. So neither got a majority.")
    new = cluster.leader()
    (loser,) = cluster.others(leader, new)
    assert story.shows(f"{new} is the leader of term {term + 1}")
    assert not story.shows(f"{loser} is a candidate")
    story.note(f"They did not try again at the same time. Node {new} was first, and won.")


def pre_vote(cluster: Cluster, story: Story) -> None:
    leader = cluster.start().leader()
    away = max(cluster.settle().others(leader))
    term = cluster.status(leader).term
    assert cluster.role(leader) == "leader"
    story.note(f"Node {leader} is the leader, in term {term}.")
    cluster.partition({away}).advance(3)
    assert story.shows(f"{away} has heard no leader, and asks whether it could win")
    assert not story.shows(f"{away} learns that", with_heartbeats=True)
    story.note(
        f"Node {away} was cut off. It heard no leader, and asked whether it could win an election. Nobody answered."
    )
    cluster.propose("tea", at=leader)
    cluster.advance(1)
    assert cluster.status(away).term == term
    assert story.holders("tea") == cluster.others(away)
    story.note(
        f"Nobody promised a vote, so node {away} started no election, and is still in term {term}. The others went on without it."
    )
    cluster.heal().settle()
    assert {(status.leader, status.term) for status in map(cluster.status, cluster.ids)} == {(leader, term)}
    assert story.shows(f"{away} appends entry 2 (tea)")
    story.note(
        f"The connection works again. Node {away} got 'tea' from the same leader as before, which was not disturbed."
    )


def figure_7(cluster: Cluster, story: Story) -> None:
    old = cluster.start().leader()
    others = sorted(cluster.settle().others(old))
    assert cluster.role(old) == "leader"
    assert story.equal_to(old) == {1, 2, 3}
    story.note(f"Node {old} is the leader. All logs are equal.")
    cluster.partition({old})
    # Their callers give up, so that the node does not send them to the next leader.
    for value in "tea", "milk":
        cluster.spawn(proposal(value, timeout_s=0.5), at=old)
    cluster.advance(0.01)
    assert story.holders("tea") == story.holders("milk") == {old}
    story.note(
        f"Node {old} was cut off. It has got 'tea' and 'milk' from clients, and cannot copy them to anyone."
    )
    new = cluster.expect(lambda: next((id for id in others if cluster.role(id) == "leader"), None))
    (lagging,) = cluster.others(old, new)
    cluster.propose("rice", at=new)
    cluster.advance(0.2)
    assert cluster.values(new) == cluster.values(lagging) == ["rice"]
    story.note(f"The others elected node {new}. Both have 'rice', so it is committed.")
    cluster.lose_power(lagging)
    cluster.spawn(proposal("beans"), at=new)
    cluster.advance(0.2)
    assert story.holders("beans") == {new}
    assert all(story.equal_to(id) == {id} for id in cluster.ids)
    story.note(f"Node {lagging} lost power, and only node {new} has 'beans'. Now all three logs differ.")
    cluster.heal().start(lagging).settle()
    assert story.shows(f"{old} deletes all entries after 1,")
    assert story.shows(f"{lagging} appends entry 4 (beans)")
    assert all(cluster.values(id) == ["rice", "beans"] for id in cluster.ids)
    story.note(
        f"All are connected again. Node {lagging} appended 'beans'. Node {old} deleted 'tea' and 'milk', which were never "
        "committed, and appended the leader's entries instead."
    )


def elect(cluster: Cluster, winner: int, voters: tuple[int, int], role: str = "leader") -> None:
    """Let a node of five become the leader, or a candidate.

    The voters cannot reach each other, so neither of them can win.
    """
    cluster.partition({winner, *voters}).cut(*voters)
    if cluster.role(winner) == "down":
        cluster.start(winner)
    cluster.expect(lambda: cluster.role(winner) == role, f"node {winner} is a {role}", within=30)


def figure_8(cluster: Cluster, story: Story) -> None:
    cluster.start().settle()
    assert cluster.role(1) == "leader"
    assert story.equal_to(1) == {1, 2, 3, 4, 5}
    story.note("Five nodes have elected node 1. All logs are equal.")
    cluster.partition({1, 2}, {3, 4, 5})
    tea, first_term = cluster.status(1).last_index + 1, cluster.status(1).term
    # With so many spaces, the entry does not fit into one message with the next one, so that the run can end between them.
    cluster.spawn(proposal("tea" + 240 * " "), at=1)
    cluster.expect(lambda: cluster.status(2).last_index == tea, "node 2 has tea")
    assert story.holders("tea") == {1, 2}
    story.note(
        "(a) A client sent 'tea' to node 1, which reached only node 2. Two of five nodes have it. This is no majority."
    )
    cluster.lose_power(1)
    elect(cluster, 5, (3, 4), "candidate")
    cluster.advance(DELAY_S + 0.005).cut(5, 3, one_way=True).cut(5, 4, one_way=True)
    cluster.expect(lambda: cluster.role(5) == "leader", "node 5 leads")
    cluster.spawn(proposal("milk"), at=5)
    cluster.advance(0.01).lose_power(5)
    assert all(story.shows(f"{id} votes for 5", f"5 is the leader of term {first_term + 1}") for id in (3, 4))
    assert (story.holders("tea"), story.holders("milk")) == ({1, 2}, {5})
    assert cluster.status(2).term == first_term
    story.note(
        "(b) Node 1 lost power. Nodes 3 and 4, which had never seen 'tea', elected node 5 in a new term. "
        "It got 'milk' from a client, and lost power before it could copy it. Node 2 was cut off meanwhile."
    )
    elect(cluster, 1, (2, 3))
    cluster.expect(lambda: cluster.status(3).last_index == tea, "node 3 has tea")
    cluster.advance(DELAY_S + 0.005)
    assert story.shows("1 starts", "1 is the leader", f"1 must not commit entry {tea} (tea) yet")
    assert story.holders("tea") == {1, 2, 3}
    assert story.equal_to(1) == {1, 2}, "no majority has the entry of node 1's last term"
    assert cluster.status(1).commit_index < tea
    story.note(
        "(c) Node 1 came back, was elected again, and copied 'tea' to node 3. Now three of five nodes have it. "
        "Is it safe? No: watch what comes next."
    )
    cluster.lose_power(1)
    elect(cluster, 5, (3, 4))
    assert all(story.shows("5 starts", f"{id} votes for 5", "5 is the leader") for id in (3, 4))
    assert (story.holders("tea"), story.holders("milk")) == ({1, 2, 3}, {5})
    story.note(
        "(d) Node 1 lost power again, and node 5 came back. Nodes 3 and 4 voted for it. "
        "Node 3 could, because 'milk' is of a later term than 'tea', so the log of node 5 counts as newer."
    )
    cluster.expect(lambda: cluster.values(3) == ["milk"], "milk is committed")
    assert story.equal_to(5) == {3, 4, 5}
    assert story.holders("tea") == {1, 2}
    story.note(
        "The new leader made the logs of nodes 3 and 4 equal to its own. So 'tea' is gone from node 3, and 'milk' is "
        "committed. Nodes 1 and 2 still have 'tea', because the leader cannot reach them."
    )
    cluster.heal().start(1).settle()
    assert all(cluster.values(id) == ["milk"] for id in cluster.ids)
    assert not story.holders("tea")
    story.note(
        "All nodes agree, and 'tea' is lost, although a majority had it in (c). This is no error, because node 1 had not told "
        "anyone that it was committed: a leader counts copies only of entries of its own term. An entry of node 1's last term on "
        "three nodes would have saved 'tea'."
    )


def no_op(cluster: Cluster, story: Story) -> None:
    old = cluster.start().leader()
    cluster.settle()
    assert cluster.role(old) == "leader"
    story.note(f"Node {old} is the leader.")
    cluster.spawn(proposal("tea"), at=old)
    cluster.advance(DELAY_S + 0.01).lose_power(old)
    assert story.holders("tea") == {1, 2, 3}
    assert not story.shows(f"{old} commits")
    assert not any(map(cluster.values, cluster.others(old)))
    story.note(
        f"Node {old} copied 'tea' to the others, and lost power before it heard their answers. Is 'tea' committed? Nobody knows."
    )
    new = cluster.leader()
    (other,) = cluster.others(old, new)
    cluster.expect(lambda: cluster.values(new) == ["tea"], "tea is committed")
    assert story.shows(f"{other} appends entry 3 (no-op)", f"{new} commits entries up to 3")
    story.note(
        f"The new leader, node {new}, appended an empty entry. A majority has it, so it is committed, and 'tea' before it."
    )
    cluster.advance(0.2)


def member_change(cluster: Cluster, story: Story) -> None:
    leader = cluster.start().leader()
    gone = max(cluster.settle().others(leader))
    assert cluster.role(leader) == "leader"
    assert len(cluster.status(leader).peers) == 3
    story.note(f"Node {leader} leads four members. An operator asks it to remove node {gone}.")
    asked = cluster.spawn(lambda node: node.members.remove(gone, timeout_s=30), at=leader)
    cluster.expect(lambda: cluster.status(leader).last_index == 2, "both groups count")
    staying = " ".join(map(str, sorted(cluster.others(gone))))
    assert story.shows(
        f"{leader} is asked to read",
        f"{leader} answers a read",
        f"{leader} appends entry 2 (members {staying} and 1 2 3 4)",
    )
    assert cluster.status(leader).commit_index == 1
    story.note(
        "The request first read the current members. Then the leader appended entry 2, with the new and the old list. "
        "To commit this entry, it needs a majority of each list."
    )
    asked.result()
    assert story.shows(
        f"{leader} commits entries up to 2, and appends entry 3 (members {staying})",
        f"{leader} commits entries up to 3",
    )
    story.note(
        "The leader committed entry 2, and then entry 3, which has only the new list. "
        f"Node {gone} no longer counts, and can be turned off."
    )
    cluster.advance(0.3)


def snapshot(cluster: Cluster, story: Story) -> None:
    leader = cluster.start().leader()
    away = max(cluster.settle().others(leader))
    needed = cluster.status(away).last_index + 1
    assert cluster.role(leader) == "leader"
    story.note(f"Node {leader} is the leader.")
    cluster.kill(away)
    for letter in "abcdefgh":
        cluster.propose(letter + 1_000 * " ", at=leader)
    cluster.advance(0.15)
    first, last = cluster.status(leader).first_index, cluster.status(leader).last_index
    assert needed < first < last
    assert all(
        story.first_index(id) == cluster.status(id).first_index == first for id in cluster.others(away)
    )
    assert all(story.shows(*2 * [f"{id} has a snapshot"]) for id in cluster.others(away))
    story.note(
        f"While node {away} was down, the others wrote two snapshots of their state. "
        f"They removed entries 1 to {first - 1}, which the older snapshot contains."
    )
    cluster.start(away)
    cluster.expect(lambda: cluster.status(away).first_index > needed, "it has a snapshot", within=30)
    cluster.settle()
    assert story.first_index(away) == cluster.status(away).first_index == first
    assert story.shows(
        f"{away} starts",
        f"{away} is offered a snapshot",
        f"{away} installs a snapshot up to entry {first - 1}",
        f"{away} appends entries {first} to {last}",
    )
    story.note(
        f"Node {away} is back, and needed removed entries. So it got the snapshot up to entry {first - 1}, "
        f"and then entries {first} to {last} from the leader's log."
    )
    cluster.propose("i", at=leader)
    cluster.settle()
    assert story.holders("i") == {1, 2, 3}
    story.note("It gets new entries like all others.")


def stale_leader(cluster: Cluster, story: Story) -> None:
    old = cluster.start().leader()
    cluster.propose("tea", at=old)
    cluster.settle()
    assert cluster.role(old) == "leader"
    assert cluster.values(old) == ["tea"]
    story.note(f"Node {old} is the leader. The newest entry is 'tea'.")
    cluster.partition({old})
    new = cluster.expect(
        lambda: next((id for id in cluster.others(old) if cluster.role(id) == "leader"), None)
    )
    milk = cluster.propose("milk", at=new).index
    assert cluster.role(old) == cluster.role(new) == "leader"
    assert (cluster.values(old), cluster.values(new)) == (["tea"], ["tea", "milk"])
    story.note(
        f"Node {old} was cut off, and still believes that it leads. The others elected node {new}, and committed 'milk'."
    )
    asked = cluster.spawn(lambda node: node.read_index(timeout_s=20), at=old)
    cluster.advance(3 * DELAY_S)  # An answer would need two delays.
    assert story.shows(f"{old} is asked to read")
    assert cluster.role(old) == "leader"
    assert not asked.done
    story.note(
        f"A client asked node {old} for the newest entry. It did not answer 'tea', because no majority confirmed that it leads."
    )
    cluster.heal()
    assert asked.result() == milk
    assert story.shows(
        f"{old} no longer leads: there is a later term",
        f"{new} is asked by {old}, and answers its read as of entry {milk}",
    )
    story.note(
        f"The connection works again. Node {old} learned of the later term, and asked the new leader. "
        f"Node {new} answered with entry {milk}, which is 'milk'."
    )


def lost_disk(cluster: Cluster, story: Story) -> None:
    leader = cluster.start().leader()
    cluster.propose("tea", at=leader)
    lost = max(cluster.settle().others(leader))
    assert cluster.role(leader) == "leader"
    assert story.holders("tea") == {1, 2, 3}
    story.note(f"Node {leader} is the leader, and all have 'tea'.")
    cluster.wipe(lost).start(lost)
    cluster.expect(lambda: cluster.role(lost) == "pre-candidate", "it asks for votes")
    assert all("remove the member" in (peer.refused or "") for peer in cluster.status(lost).peers)
    assert cluster.status(lost).last_index == 0
    asks = f"{lost} has heard no leader, and asks"
    assert all(story.shows(f"{id} rejects {lost}", asks) for id in cluster.others(lost))
    story.note(
        f"The disk of node {lost} was replaced by an empty one. The others reject the node, because it has forgotten its votes "
        "and its entries, so its messages do not reach them. An operator must replace it by a new member."
    )


RUNS: Final = {
    "election": Run("An election", election),
    "split-vote": Run(
        "A split vote",
        split_vote,
        settings=Settings(transport="udp", segment_bytes=64 << 10, election_min_s=1.0, election_max_s=1.02),
    ),
    "pre-vote": Run("Pre-vote after a partition", pre_vote),
    "figure-7": Run("Figure 7: logs that differ", figure_7),
    "figure-8": Run(
        "Figure 8: a majority is not enough",
        figure_8,
        size=5,
        settings=Settings(transport="udp", segment_bytes=64 << 10, entry_max_bytes=320, batch_max_bytes=320),
    ),
    "no-op": Run("The first entry of a new leader", no_op),
    "member-change": Run("A change of the members", member_change, size=4),
    "snapshot": Run(
        "A snapshot for a node that was away",
        snapshot,
        settings=Settings(segment_bytes=4 << 10, snapshot_bytes=4 << 10),
    ),
    "stale-leader": Run(
        "A read from a leader that was replaced",
        stale_leader,
        seed=1,
        # A leader that is cut off steps down after one to two seconds. The others must be faster for this lesson.
        settings=Settings(transport="udp", segment_bytes=64 << 10, election_max_s=1.3),
    ),
    "lost-disk": Run(
        "A lost disk",
        lost_disk,
        # With datagrams, the node would still receive heartbeats, and its answers would distract from the rejection.
        settings=Settings(segment_bytes=64 << 10),
    ),
}
