import pytest
import torch

from bflnode.fl.methods.method import FedAvg
from bflnode.fl.models.architectures import architecture
from bflnode.fl.simulation.client_round import NO_TENSORS, ClientJob, ClientRunner, in_groups
from bflnode.fl.simulation.population import PopulationOptions, load_data, make_population
from bflnode.fl.train.fitting import TrainingConfig


@pytest.mark.parametrize(("device", "sizes"), [("cpu", [5, 5, 5, 5]), ("auto", [20])])
def test_more_clients_train_at_once_where_there_may_be_a_gpu(
    monkeypatch: pytest.MonkeyPatch, device: str, sizes: list[int]
) -> None:
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    job = ClientJob(
        method=FedAvg(),
        architecture_id="mlp/1x28x28/10",
        round=1,
        owners=(0,),
        measured=(0,),
        config=TrainingConfig(device=device),  # type: ignore[arg-type] - the cases mix devices
        received=NO_TENSORS,
        kept=NO_TENSORS,
        measures_global=False,
    )

    assert [len(group) for group in in_groups([job] * 20)] == sizes


def test_whoever_trains_on_the_data_of_several_clients_is_measured_on_those_asked_for() -> None:
    population = make_population(load_data("digits", None), PopulationOptions(clients=3, alpha=0.5, seed=1))
    job = ClientJob(
        method=FedAvg(),
        architecture_id="linear/1x8x8/10",
        round=1,
        owners=(0, 1),
        measured=(0,),
        config=TrainingConfig(epochs=1),
        received=architecture("linear/1x8x8/10").initial_weights(1),
        kept=NO_TENSORS,
        measures_global=False,
    )

    assert [entry.samples for entry in ClientRunner(population).play(job).post] == [len(population.test(0))]
