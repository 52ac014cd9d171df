"""The durations that the comparison with Flower's deployment runtime reports, on a hand-worked timeline."""

from benchmarks.deployment.timeline import Call, Event, Round, later_rounds


def test_polling_counts_only_while_the_whole_path_of_the_slowest_site_sleeps():
    calls = [Call(0, 2, 10, 13, 14), Call(1, 2, 11, 16, 17), Call(1, 2, 12, 22, 23), Call(0, 2, 13, 25, 26)]
    starts = [(0, 10, 11), (1, 11, 12), (1, 12, 21), (0, 13, 23)]
    events = [
        *(Event("start", "flwr-clientapp", site, process, time, time) for site, process, time in starts),
        Event("sleep", "flwr-serverapp", -1, 1, 10.5, 20),
        Event("sleep", "flwr-serverapp", -1, 1, 20.5, 29),
        Event("sleep", "flower-supernode", 0, 2, 0, 40),
        Event("sleep", "flower-supernode", 1, 3, 0, 17.5),
        Event("sleep", "flower-supernode", 1, 3, 19, 40),
        Event("sleep", "flwr-clientapp", 1, 11, 14, 15),
    ]
    training_s = (12 - 10.5) + (15 - 14) + (17.5 - 17) + (20 - 19)
    evaluation_s = (23 - 20.5) + (29 - 26)
    assert later_rounds([10, 30], calls, events) == [Round(20, 2, 4.5, training_s + evaluation_s)]
