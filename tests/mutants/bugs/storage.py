"""Bugs in what is written, synced, and believed when it is read again."""

from typing import Final

from tests.mutants.bug import Bug
from totora.offline import restoring
from totora.raft.core import skipping
from totora.raft.core.batch import Batch
from totora.raft.node.log_maintenance import LogMaintenance
from totora.raft.storage import identity, record, recovery, snapshots
from totora.raft.storage.wal import WriteAheadLog
from totora.raft.wire import handshake

__all__ = ["BUGS"]

BUGS: Final = (
    Bug(
        "write_not_synced",
        "A write is synced before it is reported as complete.",
        "etcd#14370",
        [(WriteAheadLog._flush, ", sync=True)", ")")],
        violates=["node N does not start, although its disk is undamaged", "Restart"],
        tests=["test_single_node_ack"],
    ),
    Bug(
        "idle_log_not_marked",
        "An idle log marks its last write as synced, so that damage in it is not taken for a torn tail.",
        "design/write-ahead-log.md",
        [(WriteAheadLog.mark_synced, "self._mark()", "pass")],
        tests=["test_damage_in_the_last_write_of_an_idle_log_is_reported"],
        unlikely="It needs damage in the last write of a node that has crashed, which random runs leave out.",
    ),
    Bug(
        "slow_sync_taken_for_a_pause",
        "A slow disk needs a longer pause before a mark, which would otherwise delay most writes.",
        "design/write-ahead-log.md",
        [(LogMaintenance.end_write, "_idle_ns(now_ns - self._write_began_ns)", "_idle_ns(0)")],
        tests=["test_marks_do_not_delay_writes_on_a_slow_disk"],
        unlikely="It only costs time.",
    ),
    Bug(
        "failed_sync_tried_again",
        "A node stops after a failed sync: a second sync may succeed without writing the data.",
        "fsyncgate",
        [
            (
                WriteAheadLog._flush,
                "file.pwrite(self._parts, active.end, sync=True)",
                (
                    "try:\n"
                    "                file.pwrite(self._parts, active.end, sync=True)\n"
                    "            except OSError:\n"
                    "                file.sync()"
                ),
            )
        ],
        violates=["node N does not start, although its disk is undamaged", "Restart", "Record Offset"],
        tests=["test_fsync_eio"],
    ),
    Bug(
        "segment_renamed_without_a_directory_sync",
        "The name of a file is durable after its directory is synced.",
        "etcd#6368",
        [(WriteAheadLog._begin_segment, "self._disk.sync_dir()", "pass")],
        violates=["node N does not start, although its disk is undamaged", "Restart"],
        tests=["test_lost_unsynced_writes"],
    ),
    Bug(
        "identity_renamed_without_a_directory_sync",
        "The name of a file is durable after its directory is synced.",
        "etcd#6368",
        [(identity.write_checked, "disk.sync_dir()", "pass")],
        tests=["test_disk_error_in_first_start_is_reported"],
        unlikely="The first segment is created directly afterwards, and its sync includes this one.",
    ),
    Bug(
        "snapshot_renamed_without_a_directory_sync",
        "A snapshot is durable before the log that it replaces is deleted.",
        "etcd#6368",
        [(snapshots._Unfinished._publish, "disk.sync_dir()", "pass")],
        tests=["test_crash_at_any_operation_of_a_snapshot_loses_nothing"],
        unlikely="The power must fail before the directory is synced for another reason.",
    ),
    Bug(
        "snapshot_taken_before_its_bytes_are_durable",
        "A snapshot gets its final name after it is on stable storage.",
        "etcd#10219",
        [(snapshots._Unfinished._sync, "self._open.sync()", "pass")],
        tests=["test_crash_at_any_operation_of_a_snapshot_loses_nothing"],
        unlikely="The power must fail directly after a snapshot.",
    ),
    Bug(
        "received_snapshot_not_verified",
        "A received snapshot is installed only if its checksum is the announced one.",
        "paper 7",
        [
            (
                snapshots.Incoming.finish,
                "in parts_of(self._open, self.snapshot):",
                "in ():",
            )
        ],
        tests=["test_bit_flip_in_transfer_is_detected"],
        unlikely="The simulated network does not corrupt data.",
    ),
    Bug(
        "log_stays_though_the_snapshot_is_ahead",
        "A log that ends before its snapshot, or conflicts with it, is discarded at the start.",
        "paper 7, receiver rule 7",
        [(recovery._compare, "if held == term:", "if True:")],
        tests=["test_open_resets_conflicting_log"],
        unlikely="The power must fail between the renaming of a snapshot and the new start of the log.",
    ),
    Bug(
        "log_that_agrees_begins_anew_all_the_same",
        "Entries after a snapshot are kept at the start.",
        "paper 7, receiver rule 6",
        [(recovery._compare, "if held == term:", "if False:")],
        tests=["test_older_snapshot_never_truncates"],
        unlikely="This needs a snapshot and a restart.",
    ),
    Bug(
        "compacted_beyond_its_snapshot",
        "Entries after the snapshot are not deleted.",
        "paper 7",
        [(WriteAheadLog._count_segments_until, "if successor.first_index - 1 > base_index:", "if False:")],
        tests=["test_leading_segments_are_dropped"],
        unlikely="This needs a snapshot and several segments after it.",
    ),
    Bug(
        "truncation_not_written",
        "Truncated entries do not return after a restart.",
        "paper 5.3",
        [(WriteAheadLog._truncate_after, "self._put(RecordType.TRUNCATION, encode_index(index))", "pass")],
        violates=["Restart", "Footer", "Log Matching"],
        tests=["test_truncation_within_the_newest_segment_is_a_record"],
    ),
    Bug(
        "vote_lost_in_a_new_segment",
        "Each segment starts with the current term and vote.",
        "PySyncObj#84",
        [
            (
                WriteAheadLog._begin_segment,
                "self._hard_state,",
                "HardState(self._hard_state.current_term),",
            )
        ],
        violates=["Restart"],
        tests=["test_restart_all"],
    ),
    Bug(
        "term_written_after_the_entries",
        "Term and vote are written before the entries of that term.",
        "openraft io_ordering",
        [
            (
                WriteAheadLog._write,
                "if write.hard_state is not None:",
                "[self._put_batch(each, write.commit_index) for each in write.batches]\n    if write.hard_state is not None:",
            ),
            (WriteAheadLog._write, "for batch in write.batches:", "for batch in ():"),
        ],
        tests=["test_term_is_written_before_its_entries"],
        unlikely="One write must contain both and be interrupted between them.",
    ),
    Bug(
        "unsynced_tail_believed",
        "Data that a killed process wrote without a sync is not durable, although it can be read.",
        "etcd#14140",
        [
            (
                WriteAheadLog._repair_tail,
                "self._writable.pwrite([tail.data, bytes(tail.torn_bytes)], tail.start)\n    self._writable.sync()",
                "pass",
            )
        ],
        violates=["node N does not start, although its disk is undamaged", "Restart"],
        tests=["test_lost_unsynced_writes_of_a_killed_process"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "tail_of_a_failed_sync_not_written_again",
        "After a failed sync the data is written again: the kernel marks it as clean although it is not on the disk.",
        "fsyncgate",
        [
            (
                WriteAheadLog._repair_tail,
                "self._writable.pwrite([tail.data, bytes(tail.torn_bytes)], tail.start)",
                "pass",
            )
        ],
        violates=["node N does not start, although its disk is undamaged", "Restart", "Clean Stop"],
        tests=["test_any_io_error_fails_store"],
    ),
    Bug(
        "torn_tail_not_erased",
        "An incomplete record is erased before new records are written after it.",
        "etcd#14140",
        [
            (
                WriteAheadLog._repair_tail,
                "self._writable.pwrite([tail.data, bytes(tail.torn_bytes)], tail.start)",
                "self._writable.pwrite([tail.data], tail.start)",
            )
        ],
        tests=["test_torn_tail_is_erased_before_next_write"],
        unlikely="This needs two crashes, and a record that ends exactly where the incomplete one did.",
    ),
    Bug(
        "damage_cut_as_a_torn_tail",
        "Damage before the last synced position is reported, not truncated like an incomplete write.",
        "Protocol-Aware Recovery, FAST '18",
        [(recovery._scan_newest, "if behind.synced > end:", "if False:")],
        violates=["Restart"],
        tests=["test_midlog_corruption"],
        unlikely="It needs a rare sequence of faults.",
        faults=["flip", "kill"],
    ),
    Bug(
        "damaged_segment_read_as_far_as_it_goes",
        "A complete segment is read completely or reported as damaged.",
        "Protocol-Aware Recovery, FAST '18",
        [(recovery._scan_older, "if end < successor.predecessor_end:", "if False:")],
        tests=["test_mutable_sealed_segment_flip_is_detected_on_open"],
        unlikely="The damage must be in the few segments that may still be truncated.",
    ),
    Bug(
        "checksum_of_a_batch_not_checked",
        "The checksum of each batch is verified.",
        "Protocol-Aware Recovery, FAST '18",
        [(Batch.parse, "if zlib.crc32(memoryview(data)[4:]) != checksum:", "if False:")],
        violates=[
            "not within N virtual seconds",
            "a read of IndexRange(start_index=N, end_index=N) returned something else than the log holds",
        ],
        tests=["test_flipped_batch_fails_a_checksum"],
        unlikely="It needs a rare sequence of faults.",
        faults=["flip", "kill"],
    ),
    Bug(
        "checksum_of_a_record_not_checked",
        "The checksum of each record is verified.",
        "Protocol-Aware Recovery, FAST '18",
        [
            (
                record.read_record,
                "if zlib.crc32(protected, seed) != checksum:",
                "if False:",
            )
        ],
        violates=["Restart", "Log Summary"],
        tests=["test_flipped_record_is_rejected"],
        unlikely="It needs a rare sequence of faults.",
        faults=["flip", "kill"],
    ),
    Bug(
        "record_of_an_earlier_use_of_the_file",
        "Old records in the file of a new segment are ignored.",
        "etcd#6368",
        [
            (WriteAheadLog._begin_segment, "self._random.getrandbits(32) | 1", "1"),
            (record.encode_record, ".pack(segment, offset, length,", ".pack(0, offset, length,"),
            (record.read_record, "_POSITION.pack(segment, offset)", "_POSITION.pack(0, offset)"),
        ],
        tests=["test_records_of_an_earlier_use_are_never_read_as_new"],
        unlikely="New files contain only zeros. Only the reserve file of an older release can contain old records.",
    ),
    Bug(
        "another_disk_under_the_same_id",
        "A node with the ID of a member but another data directory is refused.",
        "etcd#3504, hashicorp#643",
        [
            (
                handshake._check_peer,
                "if member.store_id is not None and member.store_id != hello.store_id:",
                "if False:",
            ),
            (
                handshake.check_welcome,
                "and member.store_id not in (None, welcome.store_id)",
                "and False",
            ),
        ],
        violates=["Election Safety"],
        tests=["test_wiped_node_returns"],
        unlikely="It needs a rare sequence of faults.",
        faults=["wipe", "isolate", "partition"],
    ),
    Bug(
        "commit_index_stored_too_early",
        "A stored commit index covers only entries that are stored with it or before it.",
        "totora 0.2.0",
        [
            (
                WriteAheadLog._write,
                "if write.truncate_after is not None:",
                "self._commit(write.commit_index, write.commit_index)\n    if write.truncate_after is not None:",
            ),
            (
                WriteAheadLog._truncate_after,
                "self._summarize().truncate_after(index)",
                (
                    "early, self._commit_index = self._commit_index, 0\n"
                    "    self._summarize().truncate_after(index)\n"
                    "    self._commit_index = early"
                ),
            ),
            (recovery._commit_index, "min(record.commit_index, last_index)", "record.commit_index"),
        ],
        violates=["Stored Commit Index"],
        tests=["test_derived_values_equal_recomputation"],
    ),
    Bug(
        "early_commit_index_believed",
        "A commit index that an earlier release stored before its entries does not cover them.",
        "totora 0.2.0",
        [(recovery._commit_index, "min(record.commit_index, last_index)", "record.commit_index")],
        tests=["test_early_commit_index_of_old_release_is_limited"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "summary_settled_before_truncation",
        "A summary contains no truncated batches, also if their replacements are committed at once.",
        "totora b426ee9",
        [
            (
                WriteAheadLog._write,
                "self._truncate_after(write.truncate_after)",
                "self._summarize().settle(write.commit_index)\n        self._truncate_after(write.truncate_after)",
            )
        ],
        violates=["Log Summary"],
        tests=["test_derived_values_equal_recomputation"],
    ),
    Bug(
        "no_mark_after_a_new_segment",
        "A clean stop writes a mark, also if the last record began a segment.",
        "totora 22dfe3e",
        [
            (
                WriteAheadLog._put,
                "if kind == RecordType.MARK else",
                "if kind == RecordType.MARK or self._offset == FIRST_RECORD else",
            )
        ],
        violates=["Clean Stop"],
        tests=["test_derived_values_equal_recomputation"],
    ),
    Bug(
        "commit_index_lost_at_a_clean_stop",
        "A clean stop stores the commit index, also if nothing was written since the start.",
        "totora 0.2.0",
        [(WriteAheadLog._mark_stop, "self._marked_index < self._commit_index", "False")],
        tests=["test_derived_values_equal_recomputation"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "footer_only_synced_again",
        "After a failed sync the footer is written again.",
        "totora 0.2.0",
        [(WriteAheadLog._resume, "self._write_footer(full, file, sealed[0])", "file.sync()")],
        tests=["test_derived_values_equal_recomputation"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "footer_needs_free_space",
        "On a full disk the log continues in its prepared segment.",
        "totora 0.2.0",
        [(WriteAheadLog._grow, "return False", "raise")],
        tests=["test_reserve_is_used_on_a_full_disk"],
        unlikely="It needs a rare sequence of faults.",
    ),
    Bug(
        "restored_with_rules_0",
        "A restored or recovered cluster executes its log by the rules of the original.",
        "totora 0.2.0",
        [
            (Batch.with_payloads, "rules=self.rules", "rules=0"),
            (restoring.initial_batches, "rules=rules", "rules=0"),
            (skipping.skip, "rules=rules", "rules=0"),
        ],
        violates=["Restored State"],
        tests=["test_copies_of_rules_0_and_1_have_the_original_state"],
    ),
)
