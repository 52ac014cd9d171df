"""Messages between our own processes: whatever the cuts of the stream, and what isn't a message."""

from inspect import signature
from itertools import pairwise
from pkgutil import resolve_name

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bflnode.node.workers.jobs import (
    JOB_RESULTS,
    WORKER_MESSAGES,
    EvaluateResult,
    Hello,
    Job,
    JobDone,
    JobWith,
    MatrixJob,
    Noise,
    ProbeSamples,
    Progress,
    PublicProbe,
    Result,
    RunJob,
    TrainJob,
    UnsettledJob,
    UnsettledResult,
    WorkerMessage,
)
from bflnode.node.workers.process_messages import MAX_MESSAGE_BYTES, FrameReader, ProcessMessageError, ProcessMessages

MESSAGES: list[WorkerMessage] = [
    Hello(42),
    RunJob(1, TrainJob("mlp/1x8x8/10", "/a", "/b", "/c", epochs=3, learning_rate=0.01)),
    RunJob(1, TrainJob("linear/1x1x8/2", "/a", "/b", "/c", noise=Noise(5.0, b"secret"))),
    RunJob(2, MatrixJob("mlp/1x8x8/10", ("/a", "/b"), PublicProbe("/p", b"\x00\xff", 16))),
    RunJob(3, UnsettledJob(MatrixJob("mlp/1x8x8/10", ("/a", "/b"), ProbeSamples("/p", 32)), b"\x00\x01", 10)),
    JobDone(3, UnsettledResult(b"\x01")),
    Progress(2, 0.5, "half"),
    JobDone(2, EvaluateResult(0.5, 0.25, 2, metrics=(("auc", 0.75), ("loss", 0.25)))),
]


@given(cuts=st.lists(st.integers(0, 2000), max_size=12))
def test_messages_survive_any_cuts_of_the_stream(cuts: list[int]) -> None:
    stream = b"".join(map(WORKER_MESSAGES.encode, MESSAGES))
    bounds = sorted({0, len(stream), *(cut % len(stream) for cut in cuts)})
    reader = FrameReader(WORKER_MESSAGES)
    received = [message for start, end in pairwise(bounds) for message in reader.feed(stream[start:end])]

    assert received == MESSAGES


def test_announced_length_beyond_the_limit_is_refused_before_it_is_read() -> None:
    reader = FrameReader(WORKER_MESSAGES)
    with pytest.raises(ProcessMessageError, match="announced"):
        list(reader.feed((MAX_MESSAGE_BYTES + 1).to_bytes(4, "big")))


def test_message_beyond_the_limit_is_not_sent() -> None:
    with pytest.raises(ProcessMessageError, match="at most"):
        WORKER_MESSAGES.encode(Progress(1, 0.5, "x" * MAX_MESSAGE_BYTES))


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        b"\x01",
        b"\x81\xa4type\xa7Unknown",
        b"\x81\xa4type\xa5Hello",
        b"\x82\xa4type\xa5Hello\xa5other\x01",
        b"\x81\xa5other\x01",
        WORKER_MESSAGES.encode(Hello(1))[4:] + b"\x00",
    ],
)
def test_bytes_that_are_no_message_are_refused(body: bytes) -> None:
    with pytest.raises(ProcessMessageError):
        WORKER_MESSAGES.decode(body)


def test_message_of_another_socket_is_refused() -> None:
    only_hello: ProcessMessages[Hello] = ProcessMessages(Hello)
    with pytest.raises(ProcessMessageError):
        only_hello.decode(WORKER_MESSAGES.encode(Progress(1, 0.5, ""))[4:])


@pytest.mark.parametrize("kind", JOB_RESULTS)
def test_a_handler_takes_its_job_and_returns_the_declared_result(kind: type[Job]) -> None:
    """The handler is named by a string, which mypy cannot follow."""
    declared = signature(resolve_name(f"bflnode.node.workers.{kind.handler}"))
    job, *others = declared.parameters.values()

    assert (job.annotation, declared.return_annotation) == (kind, JOB_RESULTS[kind])
    assert {one.name for one in others} <= {"report", "threads"}


def test_every_job_is_defined_where_the_codec_finds_it() -> None:
    assert {kind.__name__ for kind in JobWith.__subclasses__()} == {kind.__name__ for kind in JOB_RESULTS}


def test_job_and_result_are_unions_as_released() -> None:
    job, result = TrainJob("mlp/1x8x8/10", "/a", "/b", "/c"), UnsettledResult(b"")

    assert [isinstance(one, Job) for one in (job, result, Hello(1))] == [True, False, False]
    assert [isinstance(one, Result) for one in (job, result, Hello(1))] == [False, True, False]
