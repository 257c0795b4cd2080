"""The promises of the pages on guarantees, monitoring, backups and repairs. Each runs for every kind of state."""

import asyncio
import sqlite3
from dataclasses import replace

import pytest

from tests.machinery import probe
from tests.promises.kinds import KINDS, MEMORY, SKIP_NUMBERS, VARYING_SNAPSHOTS, Kind
from tests.promises.site import SEGMENT_BYTES, Site, on_call, procedure, promise
from tests.sqlite.files import damage_rows
from totora import (
    CommandFailed,
    ConfigurationError,
    Leased,
    NotYet,
    OutcomeUnknown,
    QueryFailed,
    ReplayMismatch,
    Stale,
    StorageError,
    Unavailable,
)
from totora.offline.backup import open_backup
from totora.offline.rescue import rescue
from totora.sim.env.clock import EPOCH_NS
from totora.sim.world import Host
from totora.sqlite import store
from totora.state.apply.machine_state import MachineState

pytestmark = pytest.mark.slow

AT_LEADER = "Only the leader executes a command, and the others store its changes."
ONLY_RESULTS = "Equal states may have different snapshots, so only results are compared."
ON_DISK = "A machine on disk cannot have this method."
IN_MEMORY = "Its state is in memory."
NO_TABLES = "It has no tables that totora knows."
NO_CODE = "Its nodes execute only SQL, which takes no simulated time and cannot wait for a change."
ONLY_CHANGES = "Its entries are the changes of the leader, not the commands of callers."
ON_LOOP = "Its calls block the event loop, so the node answers nothing meanwhile, and counts as unreachable."


# -- guarantees


@promise()
async def test_acknowledged_write_survives_a_power_failure_of_all(site):
    await site.caller.add(1)
    for id in 1, 2, 3:
        site.hosts[id].lose_power("lost")
    await site.start(2, 3)
    await site.expect_total(11)


@promise()
async def test_retry_after_the_loss_of_the_leader_takes_effect_once(site):
    last_index = site.hosts[1].raft.log.last_index
    call = site.world.task(site.caller.add(1))
    await site.world.until(lambda: site.hosts[2].raft.log.last_index > last_index, step_s=1e-5)
    assert not call.done()
    site.hosts[1].kill()
    assert await call == 11
    await site.expect_total(11)


@promise()
async def test_error_of_a_call_reaches_its_caller_and_stops_no_node(site):
    with pytest.raises((CommandFailed, ValueError, sqlite3.Error), match="negative amount"):
        await site.caller.add(-1)
    with pytest.raises((QueryFailed, ValueError, sqlite3.Error), match="negative minimum"):
        await site.caller.total(-1)
    await site.expect_total(10)
    assert not site.problems()


@promise()
async def test_minority_answers_no_write_and_no_linearizable_read(site):
    site.world.isolate(1)
    for call in site.at[1].total(), site.at[1].add(5):
        with pytest.raises((OutcomeUnknown, Unavailable, sqlite3.OperationalError)):
            await call
    assert await site.at[2].add(1) == 11


@promise(connections="A connection has only linearizable reads.")
async def test_minority_answers_only_stale_reads(site):
    await site.at[1].total(read=Stale(60))
    site.world.isolate(1)
    with pytest.raises((OutcomeUnknown, Unavailable)):
        await site.at[1].add(5, timeout_s=0.5)
    assert await site.at[2].add(1) == 11
    assert await site.at[1].total(read=Stale(60)) == 10
    for read in None, Leased(), Stale(0.1):
        with pytest.raises(Unavailable):
            await site.at[1].total(read=read, timeout_s=0.5)


@promise()
async def test_failed_disk_stops_only_its_node(site):
    site.hosts[3].fail_next("sync")
    await site.caller.add(1)
    await site.until(lambda: site.running == [1, 2])
    assert [each["node"] for each in site.logged("failed")] == [3]
    await site.start(3)
    await site.expect_total(11)


@promise()
async def test_leader_whose_disk_does_not_respond_is_replaced(site):
    site.hosts[1].writer.stall()
    assert await site.caller.add(1, timeout_s=30) == 11
    await site.until(lambda: site.world.leader() not in (None, site.hosts[1]))
    site.hosts[1].writer.resume()
    await site.expect_total(11)


@promise()
async def test_call_waits_until_a_majority_is_back(site):
    for id in 2, 3:
        site.hosts[id].kill()
    call = site.world.task(site.caller.add(1, timeout_s=30))
    await asyncio.sleep(3)
    assert not call.done()
    await site.start(2)
    assert await call == 11
    await site.expect_total(11)


@promise(connections=NO_CODE)
async def test_query_has_the_whole_timeout_of_its_caller(site):
    site.durations_s["query"] = 5
    for count, caller in enumerate((site.caller, site.at[2]), 1):
        assert await caller.total(timeout_s=30) == 10
        assert site.runs["query"] == count


@promise(connections=NO_CODE)
async def test_slow_queries_run_once_beside_other_calls_of_their_client(site):
    site.durations_s["query"] = 4
    calls = [site.world.task(site.caller.total(timeout_s=30)) for _ in range(2)]
    await asyncio.sleep(0.5)
    calls.append(site.world.task(site.caller.total(timeout_s=30)))
    await site.caller.add(0, timeout_s=30)
    assert await asyncio.gather(*calls) == [10] * 3
    assert site.runs["query"] == 3


@promise(memory=ON_LOOP, connections=NO_CODE)
async def test_slow_query_outlasts_the_timeout_of_another(site):
    site.durations_s["query"] = 4
    call = site.world.task(site.caller.total(timeout_s=5))
    await asyncio.sleep(0.1)
    with pytest.raises(Unavailable):
        await site.caller.total(timeout_s=0.2)
    site.runs.clear()
    assert await call == 10
    assert not site.runs


@promise(memory=ON_LOOP, connections=NO_CODE)
async def test_slow_query_does_not_hold_up_other_clients(site):
    other = await site.connect()
    site.durations_s["query"] = 6
    call = site.world.task(site.caller.total(timeout_s=30))
    await site.until(lambda: site.runs)
    site.durations_s.clear()
    assert await other.total() == 10
    assert not call.done()
    await call


@promise(connections=NO_CODE)
async def test_waiting_query_ends_with_a_change_or_its_timeout(site):
    waiting = site.world.task(site.caller.total(11, timeout_s=30))
    with pytest.raises(NotYet):
        await site.caller.total(11, timeout_s=3)
    await site.caller.add(1)
    assert await waiting == 11


@promise(classes=ONLY_CHANGES, connections=ONLY_CHANGES)
async def test_watch_gets_each_entry_once_across_the_loss_of_the_leader(site):
    first = await site.node(1).read_index() + 1
    watches = [each.watch(first) for each in (site.caller.client, site.node(3))]
    for amount in 1, 2, 3:
        await site.caller.add(amount)
        if amount == 2:
            site.hosts[1].kill()
        entries = [await anext(watch) for watch in watches]
        assert entries[0].index == entries[1].index >= first
        first = entries[0].index + 1
        for call in (entry.value for entry in entries):
            if isinstance(call, str):  # The log has only the name of a SQLite method.
                assert call.endswith(".add")
            else:
                assert (call.amount if site.kind.has_methods else call) == amount


@promise()
async def test_node_with_a_damaged_log_does_not_start(site):
    host = site.hosts[3]
    await host.stop()
    (name,) = (name for name in host.disk.list() if name.endswith(".log"))
    host.disk.flip(name, 20)
    with pytest.raises(StorageError, match=name):
        await site.start(3)
    assert await site.caller.add(1) == 11


async def leave_behind(site, id):
    """Stop the node, and add 2. It then needs a snapshot."""
    await site.hosts[id].stop()
    for _ in range(2):
        await site.at[1].add(1)
        await site.node(1).snapshot()


@promise()
async def test_damaged_snapshot_is_reported_and_replaced(site):
    await leave_behind(site, 3)
    site.hosts[1].damage_snapshot(site.world.fork())
    await site.start(3)
    await site.expect_total(12)
    assert {each["node"] for each in site.logged("snapshot_damaged")} == {1}


# -- the leadership


async def let_lag(site, id):
    """The node stores a command, but does not apply it. Returns the function that ends this."""
    applier = probe.applier(site.node(id))
    applier.pause()
    await site.at[1].add(1)
    await asyncio.sleep(1.5)
    return lambda: site.hosts[id].gate.enter(applier.resume)


async def expect_ready_successor(site, hand_over):
    """Node 2 would win a tie, and has started last."""
    await site.hosts[2].stop()
    await site.start(2)
    await let_lag(site, 2)
    await hand_over()
    await site.until(lambda: site.world.leader() not in (None, site.hosts[1]))
    assert site.world.leader().id == 3


@promise()
async def test_stopping_leader_prefers_a_node_that_has_applied_its_log(site):
    await expect_ready_successor(site, site.hosts[1].stop)


@promise()
async def test_transfer_prefers_a_node_that_has_applied_its_log(site):
    await expect_ready_successor(site, site.caller.client.transfer)


@promise()
async def test_removed_leader_prefers_a_node_that_has_applied_its_log(site):
    await expect_ready_successor(site, lambda: site.node(3).members.remove(1))


@promise()
async def test_slow_leader_prefers_a_node_that_has_applied_its_log(site):
    async def block():
        for _ in range(30):
            site.hosts[1].pause()
            await asyncio.sleep(0.3)
            site.hosts[1].resume()
            await asyncio.sleep(1e-6)

    await expect_ready_successor(site, block)


@promise()
async def test_stopping_leader_hands_over_even_if_all_others_lag(site):
    await let_lag(site, 2)
    await let_lag(site, 3)
    await site.hosts[1].stop()
    assert site.hosts[3].role == "leader"


@promise()
async def test_priority_counts_once_the_node_has_applied_its_log(site):
    await site.hosts[3].stop()
    site.hosts[3].priority = 10
    await site.start(3)
    site.hosts[3].writer.stall()
    resume = await let_lag(site, 3)
    await asyncio.sleep(1)
    site.hosts[3].writer.resume()
    await asyncio.sleep(3)
    assert site.world.leader().id == 1
    resume()
    await site.until(lambda: site.hosts[3].role == "leader", 2)


@promise()
async def test_leading_begins_after_earlier_entries_are_applied(site):
    async def lead():
        async with site.node(2).leading() as _:
            return site.node(2).status().applied_index

    resume = await let_lag(site, 2)
    commit_index = site.node(1).status().commit_index
    job = site.world.task(lead())
    await site.node(1).transfer(2)
    await asyncio.sleep(1)
    resume()
    assert await job > commit_index


# -- monitoring


@promise()
async def test_node_is_ready_only_as_a_member_that_has_caught_up(site):
    resume = await let_lag(site, 3)
    assert [await site.probe(id) for id in (1, 2, 3)] == [200, 200, 503]
    resume()
    assert await site.probe(3) == 200
    await site.node(1).members.remove(3)
    await site.until(lambda: site.node(3).status().member is None)
    assert (await site.probe(3), await site.probe(3, "/livez")) == (503, 200)


async def expect_stall(site, id, work, index, resume):
    await site.until(
        lambda: f"node {id} makes no progress in {work} at entry {index}:" in site.problems(), 10
    )
    assert (id, index) in [(each["node"], each["index"]) for each in site.logged("no_progress")]
    assert site.metric(id, "totora_fault", fault="no_progress")
    resume()
    await site.until(lambda: not site.problems())
    assert not site.metric(id, "totora_fault", fault="no_progress")


@promise()
async def test_applied_index_that_has_stopped_is_reported(site):
    resume = await let_lag(site, 3)
    await expect_stall(site, 3, "applying its log", site.node(3).status().applied_index + 1, resume)


@promise()
async def test_matched_index_that_has_stopped_is_reported(site):
    site.hosts[3].writer.stall()
    await site.at[1].add(1)
    index = site.node(3).status().durable_index + 1
    await expect_stall(site, 1, "replicating to node 3", index, site.hosts[3].writer.resume)


@promise()
async def test_download_that_has_stopped_is_reported(site):
    await leave_behind(site, 3)
    await site.start(3)
    keeper = probe.runtime(site.node(3)).ports.keeper
    keeper.stall()
    index = site.hosts[1].raft.snapshot.last_included_index
    await expect_stall(site, 3, "receiving a snapshot", index, keeper.resume)
    await site.expect_total(12)


@promise()
async def test_restore_is_reported_only_while_it_reads_nothing(site):
    """A simulated restore is a single step. So this one is held back, and the test reads parts in its place."""
    await leave_behind(site, 3)
    await site.start(3)
    applier, keeper = probe.applier(site.node(3)), probe.runtime(site.node(3)).ports.keeper
    suspend = applier.suspend
    applier.suspend = lambda: (suspend(), keeper.stall())
    await site.until(lambda: applier.progress.is_restoring)
    for _ in MachineState._measured(applier.local.state, [b"part"] * 4):
        await asyncio.sleep(2)
    assert not site.logged("no_progress")
    await expect_stall(site, 3, "applying its log", applier.progress.applied_index + 1, keeper.resume)
    await site.expect_total(12)


@promise()
async def test_idle_or_busy_node_is_not_reported_as_stuck(site):
    await asyncio.sleep(8)
    site.durations_s[1] = 0.09
    await asyncio.gather(*(site.caller.add(1, timeout_s=100) for _ in range(100)))
    assert site.logged("no_progress") == site.logged("still_running") == []


@promise(connections=NO_CODE)
async def test_slow_calls_are_named_and_are_no_problem(site):
    site.durations_s.update({1: 0.3, "query": 0.3})
    for count, call in enumerate((site.at[1].add, site.at[1].total), 1):
        await call(1)
        await asyncio.sleep(1)
        assert site.metric(1, "totora_slow_calls") == count
    assert "s to execute" in site.node(1).status().slow[0]
    assert not site.problems()


@promise(connections=NO_CODE)
async def test_long_calls_are_logged_while_they_run(site):
    site.durations_s.update({1: 4, "query": 4})
    for call in site.at[1].add, site.at[1].total:
        site.world.log.clear()
        await call(1, timeout_s=60)
        assert 1 in [each["node"] for each in site.logged("still_running")]


@promise(memory=ON_LOOP, connections=NO_CODE)
async def test_command_that_does_not_end_fails_the_check(site):
    site.durations_s[1] = 8
    call = site.world.task(site.at[1].add(1, timeout_s=60))
    await site.until(lambda: site.metric(1, "totora_stuck_calls"), 7)
    assert site.node(1).status().stuck[0] in site.problems()
    await call
    await site.until(lambda: not site.problems())


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_log_names_the_entry_to_skip(site):
    site.durations_s[2] = 4
    entries = await asyncio.gather(*(site.node(1).propose(amount, timeout_s=60) for amount in (1, 1, 2, 1)))
    named = await site.until(lambda: site.logged("still_running"))
    assert {each["index"] for each in named} == {entries[2].index}
    assert f"--skip-entry {entries[2].index}," in named[0]["remedy"]


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_skipped_command_has_no_effect(site):
    for id in 1, 2, 3:
        probe.applier(site.node(id)).pause()
    entries = await asyncio.gather(*map(site.node(1).propose, (1, 100, 2)))
    for id in 1, 2, 3:
        site.hosts[id].kill()
    site.world.settings = replace(site.world.settings, skip_entries=(entries[1].index,))
    await site.start(1, 2, 3)
    await site.expect_total(13)


# -- backups


@procedure()
async def test_backup_has_every_acknowledged_write(site):
    await site.caller.add(1)
    backup = await site.back_up()
    await site.caller.add(100)
    former = site.node(1).status()
    await site.restore(backup)
    await site.expect_total(11)
    assert site.node(1).status().cluster_id != former.cluster_id
    assert site.node(1).status().last_index > former.last_index + 1_000
    await asyncio.sleep(3)
    assert not site.problems()


@procedure(memory=IN_MEMORY, classes=IN_MEMORY)
async def test_restore_repeats_no_work_at_any_node(site):
    await site.caller.add(1)
    backup = await site.back_up()
    await site.expect_total(11)
    site.runs.clear()
    await site.restore(backup)
    await site.expect_total(11)
    assert not site.runs[1] + site.runs[10]
    with open_backup(backup, "backup") as found:
        assert not found.details.warning
        # Records run no code that could count them.
        assert all(site.node(id).status().first_index > found.details.index for id in site.running)


@procedure(memory=NO_TABLES, stored=NO_TABLES, classes=NO_TABLES)
async def test_backup_has_the_rows_of_its_node(site):
    """An edit of the file stands for any cause of a difference. It follows a backup that the node could use again."""
    await site.deploy()
    await site.node(2).snapshot()
    assert [row[0] for row in site.export(await site.back_up(2))] == [10]
    damage_rows(site.hosts[2].machine, "UPDATE payments SET cents = 99 WHERE cents")
    await site.hosts[2].stop()
    await site.start(2)
    backup = await site.back_up(2)
    assert [row[0] for row in site.export(backup)] == [99]
    await site.restore(backup)
    await site.expect_total(99)


@promise(memory=NO_TABLES, stored=NO_TABLES, classes=NO_TABLES)
async def test_each_backup_of_a_new_cluster_can_be_exported(site):
    assert site.export(await site.back_up(3)) == [(10,)]
    await site.caller.add(1)
    assert site.export(await site.back_up(3)) == [(10,), (1,)]
    site.edit(more=site.kind.migration)
    for id in 3, 2, 1:
        assert site.export(await site.back_up(3)) == [(10,), (1,)]
        await site.hosts[id].stop()
        await site.start(id)
    if site.kind.has_connections:
        await site.at[3].migrate()
    else:
        await site.until(lambda: site.node(3).status().upgrade.version_in_force == 2, 60)
    assert site.export(await site.back_up(3)) == [(10, None), (1, None)]


@procedure(memory=IN_MEMORY, classes=IN_MEMORY)
async def test_backup_on_a_full_disk_has_the_log_and_a_warning(site):
    await site.caller.add(1)
    site.hosts[1].fill_disk(0)
    backup = await site.back_up(1)
    site.hosts[1].disk.capacity_bytes = None
    with open_backup(backup, "backup") as found:
        assert "node 1" in found.details.warning
        assert "space" in found.details.warning
    await site.restore(backup)
    await site.expect_total(11)


@procedure()
async def test_restored_history_keeps_the_log(site):
    first_index = site.node(1).status().first_index
    await site.restore(await site.back_up(1, history=True))
    await site.expect_total(10)
    assert site.node(1).status().first_index == first_index


@procedure(memory=IN_MEMORY, classes=IN_MEMORY)
async def test_removed_data_is_built_again(site):
    for id in 2, 3:
        await site.hosts[id].stop()
        site.hosts[id].machine_files.replace({})
        await site.start(id)
        await site.back_up(3)  # Node 3 then has a checkpoint that lacks the last command.
        await site.at[1].add(1)
    await site.expect_total(12)
    await site.until(lambda: not site.problems())


def test_restore_reports_no_difference_if_equal_states_have_different_snapshots(tmp_path, monkeypatch):
    async def scenario(site):
        await site.restore(await site.back_up())
        await site.expect_total(10)
        await site.at[1].add(1)
        await site.join(4)
        await asyncio.sleep(8)
        await site.expect_total(11)
        assert not site.problems()
        assert not site.logged("diverged")

    Site(Kind(MEMORY + VARYING_SNAPSHOTS), tmp_path, monkeypatch).run(scenario)


@procedure()
async def test_restore_can_go_back_to_an_earlier_entry(site):
    index = site.node(1).status().commit_index
    await site.caller.add(100)
    for backup in await site.back_up(history=True), await site.back_up():
        await site.restore(backup, index)
        await site.expect_total(10)


@procedure()
async def test_lost_node_is_replaced_without_a_backup(site):
    site.hosts[3].kill()
    for _ in range(2):
        await site.at[1].add(1)
        await site.node(1).snapshot()
    await site.node(1).members.remove(3)
    await site.join(4)
    await site.expect_total(12)
    await site.until(lambda: not site.problems())


@procedure()
async def test_one_node_can_continue_after_the_loss_of_a_majority(site):
    await site.at[1].add(1)
    for id in 2, 3:
        site.hosts[id].kill()
    await site.hosts[1].stop()
    rescue(site.hosts[1].disk, site.world.fork(), SEGMENT_BYTES, EPOCH_NS)
    await site.start(1)
    await site.join(4)
    assert await site.at[4].add(1) == 12


@promise(stored=ON_DISK, sqlite=ON_DISK, methods=ON_DISK)
async def test_skip_numbers_prevents_repeated_numbers_after_a_restore(site):
    site.edit(more=SKIP_NUMBERS)
    await site.deploy()
    backup = await site.back_up()
    assert await site.caller.add(1) == 11
    await site.restore(backup)
    number = await site.at[1].add(1)
    assert number > 1_000
    await site.expect_total(number)


@procedure()
async def test_data_of_deleted_directories_can_be_saved(site):
    """A simulated disk only reports the deletion. `test_directories` shows that real files stay readable."""
    deleted = []
    for host in site.hosts.values():
        host._ports = lambda gate, host=host: replace(
            Host._ports(host, gate), missing_file=lambda: next(iter(deleted), None)
        )
    await site.deploy()
    await site.caller.add(1)
    await site.expect_total(11)
    deleted.append("a file")
    for host in site.hosts.values():
        host._may_fail = True
    await site.until(lambda: len(site.logged("directory_lost")) == 3)
    assert (await site.probe(1), await site.probe(1, "/livez")) == (503, 200)
    backup = await site.back_up(salvage=True)
    deleted.clear()
    for id in 1, 2, 3:
        await site.node(id).stop()
        site.hosts[id].wipe()
    await site.restore(backup)
    await site.expect_total(11)


# -- repairs


@procedure(memory=ONLY_RESULTS)
async def test_compare_finds_no_difference_between_equal_states(site):
    assert await site.caller.client.compare(timeout_s=60) is None
    await site.hosts[3].stop()
    with pytest.raises(ConfigurationError, match="3"):
        await site.caller.client.compare(timeout_s=60)


@promise(classes=AT_LEADER, methods=AT_LEADER, memory=ONLY_RESULTS)
async def test_compare_finds_a_difference_that_no_result_shows(site):
    site.errors[3] = 100
    await site.at[1].add(0)
    assert "node 3" in await site.caller.client.compare(timeout_s=60)
    assert await site.probe(3) == 503


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_difference_of_a_release_is_reported_until_it_is_acknowledged(site):
    await site.hosts[3].stop()
    await site.at[1].add(1)
    site.edit(rate=2)
    await site.start(3)
    await site.expect_total(11)
    await site.until(lambda: site.node(3).status().unacknowledged)
    await site.hosts[3].stop()
    await site.start(3)
    await asyncio.sleep(2)
    assert site.node(3).status().unacknowledged
    assert await site.probe(3) == 503
    assert await site.caller.client.acknowledge(3)
    assert not site.problems()
    assert await site.probe(3) == 200


@procedure(classes=AT_LEADER, methods=AT_LEADER)
async def test_node_with_other_results_is_quarantined_until_its_repair(site):
    site.errors[3] = 100
    await site.at[1].add(1)
    await site.until(lambda: site.node(3).status().quarantined)
    site.errors.clear()
    await site.hosts[3].stop()
    await site.start(3)
    with pytest.raises(Unavailable):
        await site.at[3].total(timeout_s=1)
    assert "totora repair --id 3" in site.problems()
    await asyncio.sleep(2)
    await site.caller.client.repair(3, timeout_s=60)
    await site.expect_total(11)
    await site.until(lambda: not site.problems())


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_other_result_directly_after_a_restart_is_reported(site):
    await site.hosts[3].stop()
    site.edit(rate=2)
    await site.start(3)
    await site.expect_total(10)
    await site.at[1].add(1)
    await site.until(lambda: site.node(3).status().unacknowledged)
    assert "node 3" in site.problems()
    await site.caller.client.repair(3, source=2, timeout_s=60)
    await site.expect_total(11)
    await site.until(lambda: not site.problems())


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_quarantined_leader_hands_over(site):
    site.errors[1] = 100
    await site.at[2].add(1)
    await site.until(lambda: site.world.leader() not in (None, site.hosts[1]))
    assert await site.caller.total() == 11


@procedure(classes=AT_LEADER, methods=AT_LEADER)
async def test_without_a_majority_the_operator_chooses_a_state(site):
    site.errors.update({2: 100, 3: 200})
    await site.at[1].add(1)
    await site.until(lambda: "no majority agrees" in site.problems())
    site.errors.clear()
    assert [await site.at[id].total() for id in (1, 2, 3)] == [11, 111, 211]
    for id in 1, 3:
        await site.caller.client.repair(id, source=2, timeout_s=60)
    await site.expect_total(111)


@procedure()
async def test_node_can_take_the_state_of_another(site):
    await site.caller.client.repair(3, source=2, timeout_s=60)
    await site.caller.add(1)
    await site.expect_total(11)


@procedure()
async def test_rolling_deploy_keeps_the_history(site):
    site.edit(rate=2)
    await site.deploy()
    await site.caller.add(1)
    await site.expect_total(12)
    await site.until(lambda: not site.problems())


OWN_VERSIONS = "It converts its data in use_version(), which totora cannot take back."


@promise(
    memory=OWN_VERSIONS, stored=OWN_VERSIONS, connections="Its clients change the schema in a transaction."
)
async def test_failed_migration_changes_nothing(site):
    site.edit(more=site.kind.bad_migration)
    await site.deploy()
    await site.until(lambda: "version 1 stays in force" in site.problems(), 60)
    assert await site.caller.add(1) == 11
    site.edit()
    await site.deploy()
    await site.expect_total(11)


def test_long_migration_of_sqlite_is_reported_and_succeeds(tmp_path, monkeypatch):
    """Release 0.7.0 had no limit for it."""
    try_with_rows = store.try_with_rows

    def try_slowly(file, scripts, version, rules, is_abandoned, *more):
        on_call("trial")
        return (
            "interrupted"
            if is_abandoned()
            else try_with_rows(file, scripts, version, rules, is_abandoned, *more)
        )

    async def scenario(site):
        site.durations_s["trial"] = site.world.settings.migration_timeout_s + 5
        site.edit(more='    migrations = {2: "UPDATE payments SET cents = 2 * cents"}')
        for id in 1, 2, 3:
            await site.hosts[id].stop()
        await site.start(1, 2, 3)
        await asyncio.sleep(15)
        problems = site.problems()
        assert await site.caller.total(timeout_s=120) == 20
        assert "is still executing a trial of the migrations to version 2" in problems
        await site.until(lambda: not site.problems())

    monkeypatch.setattr(store, "try_with_rows", try_slowly)
    Site(KINDS["sqlite"], tmp_path, monkeypatch).run(scenario)


# -- edited programs


@promise(classes=AT_LEADER, methods=AT_LEADER)
async def test_replay_with_other_results_is_refused_until_it_is_accepted(site):
    for id in 2, 3:
        await site.node(1).members.remove(id)
        await site.hosts[id].stop()
    host = site.hosts[1]
    await host.stop()
    host.machine_files.replace({})
    for name in host.disk.list():
        if name.endswith(".checkpoint"):
            host.disk.remove(name)
    site.edit(rate=2)
    for _ in range(2):
        with pytest.raises(ReplayMismatch) as refusal:
            await site.start(1)
    for index in refusal.value.index, 0:
        site.world.settings = replace(site.world.settings, accept_replay=index)
        await site.start(1)
        assert await site.at[1].total() == 20
        await host.stop()


@procedure()
async def test_new_member_with_edited_code_keeps_the_history(site):
    site.edit(rate=2)
    await site.deploy()
    await site.join(4)
    await site.expect_total(10)


@promise()
async def test_returning_member_with_edited_code_keeps_the_history(site):
    await site.hosts[3].stop()
    await site.caller.add(1)
    site.edit(rate=2)
    await site.start(3)
    await site.expect_total(11)


@procedure()
async def test_restore_with_edited_code_keeps_the_history(site):
    backup = await site.back_up()
    site.edit(rate=2)
    await site.restore(backup)
    await site.expect_total(10)


@promise()
async def test_clean_stop_leaves_no_command_to_the_next_release(site):
    site.durations_s[1] = 0.06
    for _ in range(5):
        await (site.at[1].add(1) if site.kind.runs_at_leader else site.node(1).propose(1))
    await asyncio.gather(*(site.hosts[id].stop() for id in (1, 2, 3)))
    site.edit(rate=2)
    await site.start(1, 2, 3)
    await site.expect_total(15)


@promise(classes=AT_LEADER, methods=AT_LEADER, memory=ONLY_RESULTS)
async def test_state_that_differs_is_found_without_a_request(site):
    site.errors[3] = 100
    await site.at[1].add(0)
    await site.until(lambda: site.node(3).status().quarantined, 120)


@pytest.mark.parametrize("kind", ["sqlite", "methods", "connections"])
@pytest.mark.parametrize("id", [1, 3], ids=["leader", "follower"])
def test_edited_file_is_found_without_a_request_and_repaired(kind, id, tmp_path, monkeypatch):
    """Wrong code cannot make the replicas of methods differ, but another SQLite or a person can."""

    async def scenario(site):
        damage_rows(site.hosts[id].machine, "UPDATE payments SET cents = 99")
        await site.at[2].add(0)
        await site.until(lambda: site.node(id).status().quarantined, 120)
        assert f"totora repair --id {id}" in site.problems()
        await site.until(lambda: site.world.leader() not in (None, site.hosts[id]))
        await site.caller.client.repair(id, source=2, timeout_s=60)
        await site.expect_total(10)
        await site.until(lambda: not site.problems())

    site = Site(KINDS[kind], tmp_path, monkeypatch)
    site.run(scenario)
