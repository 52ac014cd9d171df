"""The label check's test of significance."""

import numpy as np
import pytest
from scipy.stats import mannwhitneyu

from bflnode.fl.data.samples import LabelledData, Shard
from bflnode.fl.scoring.label_check import LabelCheck, reversal_text
from bflnode.fl.scoring.label_significance import LEVEL, check_final_model, find_reversed, judge_labels

LABELS = np.repeat(np.arange(4), [20, 30, 40, 50])
NOISE, OTHER_NOISE = np.random.default_rng(0).normal(size=(2, len(LABELS), 4))
LOGITS = 3 * np.eye(4)[LABELS] + NOISE
SHUFFLED = np.random.default_rng(1).permutation(LABELS)


def not_needed():
    raise AssertionError("only a suspect site computes embeddings")


@pytest.mark.parametrize("offsets", [0, np.array([0, 50, -50, 9])])
def test_exactly_the_swapped_classes_are_named_whatever_the_offsets(offsets):
    assert not judge_labels(LOGITS + offsets, LABELS, not_needed).fails
    assert judge_labels(LOGITS + offsets, np.array([0, 3, 2, 1])[LABELS], not_needed).confused == ((1, 3),)


def test_two_classes_are_reversed_when_scipys_test_is_significant():
    labels, findings = np.repeat([0, 1], [60, 25]), []
    for shift in np.linspace(0, 1.5, 16):
        scores = NOISE[:85, 0] - shift * labels
        test = mannwhitneyu(scores[60:], scores[:60], use_continuity=False, alternative="less", method="asymptotic")
        findings.append(find_reversed(np.column_stack([0 * scores, scores]), labels).fails)
        assert findings[-1] == (test.pvalue < LEVEL)
    assert set(findings) == {False, True}


def test_many_classes_do_not_raise_the_rate_of_false_findings():
    labels, generator = np.repeat(np.arange(30), 20), np.random.default_rng(2)
    assert not any(find_reversed(generator.normal(size=(600, 30)), labels).fails for _ in range(10))


def test_shuffled_labels_fail():
    found = judge_labels(LOGITS, SHUFFLED, lambda: LOGITS)
    assert (found.is_shuffled, found.confused) == (True, ())


def test_a_site_that_merely_differs_passes_because_its_own_baseline_predicts():
    embeddings = np.hstack([LOGITS, 2 * np.eye(4)[SHUFFLED] + OTHER_NOISE, np.ones((len(LABELS), 1))])
    assert not judge_labels(LOGITS, SHUFFLED, lambda: embeddings).fails


@pytest.mark.parametrize("scale", [0, 0.02])
def test_a_model_that_has_learned_little_accuses_nobody(scale):
    assert not judge_labels(scale * LOGITS, SHUFFLED, not_needed).fails


def test_a_confident_model_promises_little_for_a_rare_class():
    scores, labels = 3 * NOISE[:80, 0], np.zeros(80, np.int64)
    labels[np.argsort(scores)[[35, 50, 55, 60, 70]]] = 1
    assert not judge_labels(np.column_stack([0 * scores, scores]), labels, not_needed).fails


def test_a_weak_baseline_excuses_a_site_if_the_model_promises_little_more():
    labels, scores = np.repeat([0, 1], [120, 20]), 2.5 * NOISE[:, 0]
    logits = np.column_stack([0 * scores, scores])
    unrelated = OTHER_NOISE[:, :1]

    assert judge_labels(logits, labels, lambda: unrelated).is_shuffled
    assert not judge_labels(logits, labels, lambda: unrelated + 0.7 * labels[:, None]).fails


def test_a_single_class_gives_no_result():
    assert judge_labels(LOGITS[:20], LABELS[:20], not_needed) == LabelCheck()


OTHER_CAUSE = "another site's data has spoilt the model"


@pytest.mark.parametrize(
    ("sign", "expected"),
    [
        (1, ""),
        (
            -1,
            "'no' with 'yes' (AUC 0.00), so the outcome may be reversed here, or " + OTHER_CAUSE,
        ),
    ],
)
def test_a_final_model_is_tested_on_both_splits(sign, expected):
    labels = np.arange(60) % 2
    data = LabelledData(np.eye(2, dtype=np.float32)[labels].reshape(60, 1, 1, 2), labels, ("no", "yes"))
    dataset = Shard(data.take(np.arange(35)), data.take(np.arange(35, 60)))
    found = check_final_model(lambda inputs: sign * inputs.reshape(-1, 2), dataset)
    assert reversal_text(found, data.class_names).removeprefix("the task's result confuses this site's ") == expected
