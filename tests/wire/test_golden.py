"""The format as it is on the wire, to the byte: other versions of this code run beside this one.

If a test here fails, either take the change back or raise `VERSION_MAX` and keep what the older version is sent.
"""

from __future__ import annotations

from typing import Any, Final

import pytest
from msgspec.structs import replace

from tests.wire.samples import HANDSHAKES, KINDS, SAMPLES, framed, receive
from totora.core.messages import (
    AppendAccepted,
    AppendEntries,
    RequestChange,
    RequestRead,
    RequestVote,
    TimeoutNow,
)
from totora.wire.client import BeginBackup, ChangeMembers, MembersReport, ReadRanges, StatusReport
from totora.wire.frames import HANDSHAKE_BYTES_MAX, FrameReader
from totora.wire.handshake import (
    VERSION_MAX,
    VERSION_MIN,
    Hello,
    Refusal,
    Welcome,
    decode_answer,
    decode_hello,
    encode_handshake,
)

MESSAGES: Final = {
    "RequestVote": "08000000080000007b7bbf1d970104020a03c30b",
    "RequestPreVote": "06000000060000005fe815d1950205020a03",
    "AppendEntries": (
        "a600000010000000728d9063990304010703060c924b4bce1dcd6500c562f3fc010300000b00000001000000"
        "0300000000000000080000000000000000000000000000000000000000000000000000000000000000000000"
        "00000000070000006d656d6265727391c62924010200000b0000000200000004000000000000000900000000"
        "00000034120000000000000500000000000000000064a7b3b6e00d070000000000000003000000000000006f"
        "6e65"
    ),
    "Propose": "210000002100000081b4ca0d9a0463cd1234050206cf000000012a05f200c40b03000000000000006f6e650803",
    "RequestRead": "040000000400000092c9dcdd930562c3",
    "TimeoutNow": "050000000500000004690f4e940604010b",
    "RequestTransfer": "04000000040000002596c84193075e02",
    "RequestChange": "2000000020000000571d1fde93085c94929404a93132372e302e302e3104c39405c0c0c2910207ce1dcd6500",
    "InstallSnapshot": "1e0000001e0000003c26657594090401940703ce000493e0c41064646464646464646464646464646464",
    "RequestChunk": (
        "250000002500000082e9a741950a5a940703ce000493e0c41064646464646464646464646464646464ce00040000cd03e8"
    ),
    "VoteAccepted": "040000000400000092359f6d931004c0",
    "VoteRejected": "040000000400000083ad3e8093110401",
    "PreVoteAccepted": "0400000004000000bdd00077931205c0",
    "PreVoteRejected": "0500000005000000aee370ce9413040105",
    "AppendAccepted": "070000000700000016744710961404010a0cc2",
    "AppendRejected": "0800000008000000ecd0aa71971504010706020c",
    "ProposeAccepted": "070000000700000072b6f91596160401630904",
    "ProposeRejected": "1100000011000000f8b4b077981704c063a86d69736d61746368c30803",
    "ReadAccepted": "0600000006000000f1b64e0c951804016209",
    "ReadRejected": "10000000100000000e8a3477951904c062aa6f7665726c6f61646564",
    "TransferRejected": "1800000018000000a53300cf951a04015eb26e6f64652032206973206e6f20766f746572",
    "ChangeAccepted": "0600000006000000d323417a951b04015c0c",
    "ChangeRejected": "1900000019000000eed7edfe961c04015cb26e6f6465203420697320746f6f20736c6f77c3",
    "ChunkAccepted": "0c0000000c0000008d37cada951d04015ac4057069656365",
    "ChunkRejected": "05000000050000001677cec7941e04015a",
    "ReadRanges": "17000000170000009330234e962061cf000000012a05f20094010a0c0cce3b9aca00c3",
    "RangesRead": (
        "9e0000000800000077ec98119521610901924b4bc562f3fc010300000b000000010000000300000000000000"
        "0800000000000000000000000000000000000000000000000000000000000000000000000000000007000000"
        "6d656d6265727391c62924010200000b00000002000000040000000000000009000000000000003412000000"
        "0000000500000000000000000064a7b3b6e00d070000000000000003000000000000006f6e65"
    ),
    "RequestStatus": "0300000003000000f492d6eb922260",
    "StatusReport": (
        "c0010000c0010000377f0236932360de0017a2696401a4726f6c65a66c6561646572a47465726d04a66c6561"
        "64657201aa6c6173745f696e6465780aac636f6d6d69745f696e64657809ad6170706c6965645f696e646578"
        "09ad64757261626c655f696e6465780aaa636c75737465725f6964a26331a873746f72655f6964a26131ab69"
        "6e6361726e6174696f6e02a8766f6c6174696c65c2a570656572739287a2696402a761646472657373ab3132"
        "372e302e302e313a32a66c696e6b6564c3a66d656d626572a5766f746572ab6d617463685f696e64657809a8"
        "73696c656e745f73cb3fe0000000000000a772656675736564c087a2696403a761646472657373a75b3a3a31"
        "5d3a33a66c696e6b6564c2a66d656d626572a76c6561726e6572ab6d617463685f696e646578c0a873696c65"
        "6e745f73c0a772656675736564a26e6fa3776879ae6e6f646520332069732061776179a66d656d626572a76c"
        "656176696e67ab66697273745f696e64657808ae736e617073686f745f696e64657807a76c656173655f73cb"
        "3fe0000000000000a86469766572676564c0ab71756172616e74696e6564c2a9766572696679696e67c2ae64"
        "69726563746f72795f6c6f7374c2a4736c6f7790"
    ),
    "HandOver": "0d0000000d0000006ec68f3994265dcf000000012a05f20002",
    "HandedOver": "04000000040000000683a85293275d02",
    "RequestMembers": "0c0000000c000000096eefa893285bcf000000012a05f200",
    "ChangeMembers": "2000000020000000948d22d594295ccf000000012a05f20094919404a93132372e302e302e3104c3910207c0",
    "MembersReport": (
        "9600000096000000d87b1561932a5b84a776657273696f6e07a76d656d626572739285a2696401a4686f7374"
        "a93132372e302e302e31a4706f727401a4726f6c65a5766f746572a873746f72655f6964a2613185a2696404"
        "a4686f7374a93132372e302e302e31a4706f727404a4726f6c65a76a6f696e696e67a873746f72655f6964c0"
        "ab69735f6368616e67696e67c3a76c656173655f73cb3fe0000000000000"
    ),
    "TakeSnapshot": "0c0000000c00000035d8f835932b59cf000000012a05f200",
    "SnapshotReport": (
        "2e0000002e0000007160d19d932c5984a5696e64657807a47465726d03aa73697a655f6279746573ce000493"
        "e0ab66697273745f696e64657805"
    ),
    "BeginBackup": "0e0000000e0000000371c424952d58cf000000012a05f200c2c2",
    "BackupProgress": "03000000030000007ecc61f4923758",
    "BackupStarted": (
        "47000000470000003ee07b139a2e5802c41063636363636363636363636363636363c4106666666666666666"
        "66666666666666660904940703ce000493e0c41064646464646464646464646464646464c400c0"
    ),
    "ReadPiece": (
        "250000002500000016423578952f57940703ce000493e0c41064646464646464646464646464646464ce00040000cd03e8"
    ),
    "StateReport": (
        "2900000029000000e203215f9a0f91930703c2ba656e74727920352068617320616e6f746865722072657375"
        "6c74c2c2c2c30000c0"
    ),
    "ClockReport": ("0b0000000b00000039469057920dcf18fae27693b40000"),
    "RequestClock": ("0b0000000b000000969438e69250cf000000012a05f200"),
    "ClockAnswer": ("14000000140000005509ca559351cf000000012a05f200cf18fae27693b40000"),
    "HealthReport": ("0a0000000a00000087b549a1950e05ce11e1a300c2c3"),
    "RepairState": ("0400000004000000930ab726933c5902"),
    "RepairReport": (
        "2800000028000000516beb2b933d5983a6736f7572636502a5696e64657809a4636f7079af646174612f392e"
        "7265706c61636564"
    ),
    "PieceRead": "0a0000000a00000084b7b352933057c4057069656365",
    "AwaitCommit": "0900000009000000429c1279943154ce2cb417800c",
    "CommitReached": "0400000004000000454438099332540d",
    "SubscribeResults": "03000000030000007d24b577923356",
    "CommandsDone": (
        "3600000036000000f82a3b7395346309049302c4039207c0919701ad73746f636b3a536f6c644f7574ad536f"
        "6c644f75743a2070656172c40691a470656172c0c0a0"
    ),
    "AskMachine": "19000000190000004e673beb963555cf000000012a05f200c4057175657279ce3b9aca00c3",
    "MachineAnswered": "0a0000000a000000b6f184699336559301c402910790",
    "RequestFailed": (
        "2300000023000000c16a8b8297255fac6f75745f6f665f72616e6765af61736b2077697468696e207468656d010903"
    ),
}

GREETINGS: Final = {
    "Hello": (
        "a6000000a6000000ff7ebac6dc001540a6746f746f72610101a7636f6e74726f6cc410636363636363636363"
        "63636363636363c4106c6c6c6c6c6c6c6c6c6c6c6c6c6c6c6c02c41073737373737373737373737373737373"
        "03c41066666666666666666666666666666666a93132372e302e302e31cd1b58010605020195c41076767676"
        "767676767676767676767676c41077777777777777777777777777777777c40874616b6570757420c400c400"
        "0000"
    ),
    "Welcome": ("1f0000001f000000cbe914b09d4101c001c410747474747474747474747474747474740409060502010000"),
    "Refusal": ("2000000020000000789e14009342a66d656d626572b66e6f64652032206973206e6f742061206d656d626572"),
}

OF_23565F5: Final = {
    "StatusReport": (
        "8801000088010000c5025e02932360de0012a2696401a4726f6c65a66c6561646572a47465726d04a66c6561"
        "64657201aa6c6173745f696e6465780aac636f6d6d69745f696e64657809ad6170706c6965645f696e646578"
        "09ad64757261626c655f696e6465780aaa636c75737465725f6964a26331a873746f72655f6964a26131ab69"
        "6e6361726e6174696f6e02a8766f6c6174696c65c2a570656572739287a2696402a761646472657373ab3132"
        "372e302e302e313a32a66c696e6b6564c3a66d656d626572a5766f746572ab6d617463685f696e64657809a8"
        "73696c656e745f73cb3fe0000000000000a772656675736564c087a2696403a761646472657373a75b3a3a31"
        "5d3a33a66c696e6b6564c2a66d656d626572a76c6561726e6572ab6d617463685f696e646578c0a873696c65"
        "6e745f73c0a772656675736564a26e6fa3776879ae6e6f646520332069732061776179a66d656d626572a76c"
        "656176696e67ab66697273745f696e64657808ae736e617073686f745f696e64657807a76c656173655f73cb"
        "3fe0000000000000"
    ),
    "BeginBackup": ("0c0000000c00000048798f32932d58cf000000012a05f200"),
    "Hello": (
        "a2000000a2000000888f0f05dc001340a6746f746f72610101a7636f6e74726f6cc410636363636363636363"
        "63636363636363c4106c6c6c6c6c6c6c6c6c6c6c6c6c6c6c6c02c41073737373737373737373737373737373"
        "03c41066666666666666666666666666666666a93132372e302e302e31cd1b58010605020194c41076767676"
        "767676767676767676767676c41077777777777777777777777777777777c40874616b6570757420c400"
    ),
    "Welcome": ("1d0000001d0000000f7021e49b4101c001c41074747474747474747474747474747474040906050201"),
}

OF_55EAF35: Final = {
    "Hello": (
        "70000000700000007cd10428dc001140a6746f746f72610101a7636f6e74726f6cc410636363636363636363"
        "63636363636363c4106c6c6c6c6c6c6c6c6c6c6c6c6c6c6c6c02c41073737373737373737373737373737373"
        "03c41066666666666666666666666666666666a93132372e302e302e31cd1b5801060502"
    ),
    "Welcome": ("1c0000001c000000b68960219a4101c001c410747474747474747474747474747474740409060502"),
}

BEFORE_MACHINE_VERSIONS: Final = {
    "Hello": (
        "6f0000006f00000062e37fccdc001040a6746f746f72610101a7636f6e74726f6cc410636363636363636363"
        "63636363636363c4106c6c6c6c6c6c6c6c6c6c6c6c6c6c6c6c02c41073737373737373737373737373737373"
        "03c41066666666666666666666666666666666a93132372e302e302e31cd1b58010605"
    ),
    "Welcome": ("1b0000001b000000d35e8368994101c001c4107474747474747474747474747474747404090605"),
}

EARLIER: Final = {
    "CommandsDone": (
        "3300000033000000cac958f995346309049302c4039207c0919401ad73746f636b3a536f6c644f7574ad536f"
        "6c644f75743a2070656172c40691a470656172"
    ),
    "ReadRanges": "1100000011000000a7eb2c18942061cf000000012a05f20094010a0c0c",
    "StatusReport": (
        "2d0100002d010000de16d5269323608ea2696401a4726f6c65a66c6561646572a47465726d04a66c65616465"
        "7201aa6c6173745f696e6465780aac636f6d6d69745f696e64657809ad6170706c6965645f696e64657809ad"
        "64757261626c655f696e6465780aaa636c75737465725f6964a26331a873746f72655f6964a26131ab696e63"
        "61726e6174696f6e02a8766f6c6174696c65c2a570656572739286a2696402a761646472657373ab3132372e"
        "302e302e313a32a66c696e6b6564c3ab6d617463685f696e64657809a873696c656e745f73cb3fe000000000"
        "0000a772656675736564c086a2696403a761646472657373a75b3a3a315d3a33a66c696e6b6564c2ab6d6174"
        "63685f696e646578c0a873696c656e745f73c0a772656675736564a26e6fa3776879ae6e6f64652033206973"
        "2061776179"
    ),
    "Hello": (
        "6b0000006b000000f8b665e29e40a6746f746f72610101a7636f6e74726f6cc4106363636363636363636363"
        "6363636363c4106c6c6c6c6c6c6c6c6c6c6c6c6c6c6c6c02c4107373737373737373737373737373737303c4"
        "1066666666666666666666666666666666a93132372e302e302e31cd1b5801"
    ),
    "Welcome": "19000000190000000044e111974101c001c410747474747474747474747474747474740409",
}
"""What is said by those who know of no changes of the members, and of no reads that may be of some age."""
BEFORE_LEASES: Final = {
    "RequestVote": "0700000007000000896476a1960104020a03c3",
    "AppendEntries": (
        "a10000000b0000001c2f93f8980304010703060c924b4bc562f3fc010300000b000000010000000300000000"
        "0000000800000000000000000000000000000000000000000000000000000000000000000000000000000007"
        "0000006d656d6265727391c62924010200000b00000002000000040000000000000009000000000000003412"
        "0000000000000500000000000000000064a7b3b6e00d070000000000000003000000000000006f6e65"
    ),
    "RequestRead": "0300000003000000bd411ddf920562",
    "TimeoutNow": "04000000040000007618579993060401",
    "RequestChange": "1b0000001b00000041f322ce93085c93929404a93132372e302e302e3104c39405c0c0c2910207",
    "ReadRanges": "1600000016000000471aa111952061cf000000012a05f20094010a0c0cce3b9aca00",
    "StatusReport": (
        "58010000580100002480902f9323608fa2696401a4726f6c65a66c6561646572a47465726d04a66c65616465"
        "7201aa6c6173745f696e6465780aac636f6d6d69745f696e64657809ad6170706c6965645f696e64657809ad"
        "64757261626c655f696e6465780aaa636c75737465725f6964a26331a873746f72655f6964a26131ab696e63"
        "61726e6174696f6e02a8766f6c6174696c65c2a570656572739287a2696402a761646472657373ab3132372e"
        "302e302e313a32a66c696e6b6564c3a66d656d626572a5766f746572ab6d617463685f696e64657809a87369"
        "6c656e745f73cb3fe0000000000000a772656675736564c087a2696403a761646472657373a75b3a3a315d3a"
        "33a66c696e6b6564c2a66d656d626572a76c6561726e6572ab6d617463685f696e646578c0a873696c656e74"
        "5f73c0a772656675736564a26e6fa3776879ae6e6f646520332069732061776179a66d656d626572a76c6561"
        "76696e67"
    ),
    "ChangeMembers": (
        "1f0000001f0000008f8b980794295ccf000000012a05f20093919404a93132372e302e302e3104c3910207"
    ),
    "MembersReport": (
        "850000008500000070a8c76b932a5b83a776657273696f6e07a76d656d626572739285a2696401a4686f7374"
        "a93132372e302e302e31a4706f727401a4726f6c65a5766f746572a873746f72655f6964a2613185a2696404"
        "a4686f7374a93132372e302e302e31a4706f727404a4726f6c65a76a6f696e696e67a873746f72655f6964c0"
        "ab69735f6368616e67696e67c3"
    ),
}
"""What is said by those who know of no leases."""


def named(value: Any) -> str:
    return type(value).__name__


def test_every_kind_has_golden_bytes() -> None:
    """A new kind of message is no accident: it comes with its bytes."""
    assert set(MESSAGES) == {kind.__name__ for kind in KINDS} == {named(sample) for sample in SAMPLES}
    assert len(SAMPLES) == len(KINDS)


def test_golden_bytes_are_those_of_version_1() -> None:
    assert (VERSION_MIN, VERSION_MAX) == (1, 1)


@pytest.mark.parametrize("sample", SAMPLES, ids=named)
def test_message_bytes(sample: Any) -> None:
    golden = bytes.fromhex(MESSAGES[named(sample)])
    assert framed(sample).hex() == golden.hex()
    assert receive(golden) == [sample]


@pytest.mark.parametrize("sample", HANDSHAKES, ids=named)
def test_handshake_bytes(sample: Hello | Welcome | Refusal) -> None:
    golden = bytes.fromhex(GREETINGS[named(sample)])
    assert b"".join(encode_handshake(sample)).hex() == golden.hex()
    decode = decode_hello if isinstance(sample, Hello) else decode_answer
    assert [decode(header) for header, _ in FrameReader(HANDSHAKE_BYTES_MAX).feed(golden)] == [sample]


def test_missing_later_fields_are_accepted() -> None:
    """Fields are added at the end, with what their absence means."""
    (report,) = receive(bytes.fromhex(EARLIER["StatusReport"]))
    assert isinstance(report, StatusReport)
    assert (report.status.member, [peer.member for peer in report.status.peers]) == (
        "voter",
        ["voter", "voter"],
    )
    assert receive(bytes.fromhex(EARLIER["ReadRanges"])) == [ReadRanges(97, 5_000_000_000, (1, 10, 12, 12))]
    (begin,) = receive(bytes.fromhex("0d0000000d000000920c2ea2942d58cf000000012a05f200c2"))
    assert begin == BeginBackup(88, 5_000_000_000, wants_progress=False)
    (sample,) = (sample for sample in SAMPLES if named(sample) == "CommandsDone")
    assert receive(bytes.fromhex(EARLIER["CommandsDone"])) == [sample]
    for name, decode in (("Hello", decode_hello), ("Welcome", decode_answer)):
        ((header, _),) = FrameReader(HANDSHAKE_BYTES_MAX).feed(bytes.fromhex(EARLIER[name]))
        greeting = decode(header)
        assert isinstance(greeting, Hello | Welcome)
        assert (greeting.membership, greeting.priority) == (0, 0)


@pytest.mark.parametrize("name", BEFORE_MACHINE_VERSIONS)
def test_machine_version_defaults_to_first(name: str) -> None:
    (sample,) = (sample for sample in HANDSHAKES if named(sample) == name)
    ((header, _),) = FrameReader(HANDSHAKE_BYTES_MAX).feed(bytes.fromhex(BEFORE_MACHINE_VERSIONS[name]))
    decode = decode_hello if isinstance(sample, Hello) else decode_answer
    assert decode(header) == without_commands(replace(sample, machine_version=0, rules=0))


@pytest.mark.parametrize("name", OF_55EAF35)
def test_node_of_55eaf35_knows_no_rules_and_no_commands(name: str) -> None:
    (sample,) = (sample for sample in HANDSHAKES if named(sample) == name)
    ((header, _),) = FrameReader(HANDSHAKE_BYTES_MAX).feed(bytes.fromhex(OF_55EAF35[name]))
    decode = decode_hello if isinstance(sample, Hello) else decode_answer
    assert decode(header) == without_commands(replace(sample, rules=0))


def without_commands(sample: Any) -> Any:
    return replace(sample, commands=None) if isinstance(sample, Hello) else sample


def test_awaiting_commits_defaults_to_false() -> None:
    (sample,) = (sample for sample in SAMPLES if isinstance(sample, AppendAccepted))
    assert receive(bytes.fromhex("0600000006000000d04ef014951404010a0c")) == [sample]
    assert not sample.awaits_commit


def without_lease(message: Any) -> Any:
    """As it is from somebody who knows of no leases, and of no snapshots."""
    match message:
        case RequestVote() | TimeoutNow():
            return replace(message, round=0)
        case AppendEntries():
            return replace(message, lease_ns=0)
        case RequestRead() | ReadRanges():
            return replace(message, leased=False)
        case RequestChange() | ChangeMembers():
            return replace(message, change=replace(message.change, lease_ns=None))
        case StatusReport():
            status = replace(message.status, lease_s=None, first_index=1, snapshot_index=0)
            return replace(message, status=status)
        case MembersReport():
            return replace(message, membership=replace(message.membership, lease_s=None))
        case _:
            raise AssertionError(message)


@pytest.mark.parametrize("name", BEFORE_LEASES)
def test_lease_defaults_to_off(name: str) -> None:
    """It is understood, and means what it meant."""
    (sample,) = (sample for sample in SAMPLES if named(sample) == name)
    assert receive(bytes.fromhex(BEFORE_LEASES[name])) == [without_lease(sample)]


@pytest.mark.parametrize("name", OF_23565F5)
def test_messages_of_23565f5_are_understood(name):
    """The samples have the default values in the fields that this release does not send."""
    (sample,) = (sample for sample in (*SAMPLES, *HANDSHAKES) if named(sample) == name)
    data = bytes.fromhex(OF_23565F5[name])
    if name in MESSAGES:
        assert receive(data) == [sample]
    else:
        ((header, _),) = FrameReader(HANDSHAKE_BYTES_MAX).feed(data)
        assert (decode_hello if name == "Hello" else decode_answer)(header) == sample
