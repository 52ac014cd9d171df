"""Serves the released names that a module no longer defines or imports.

A listed module gets a `__getattr__` (PEP 562) that imports such a name on first use. Type checkers do not see it, so
mypy reports any use of a retired name in the product.
"""

from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

from .moved import PREFIX

RETIRED = {
    "_compat.names.commands.training_task_plan": {
        "NEW_SCHEMA": "node.operations.drafting",
        "draft_for_chain": "node.commands.training.tasks",
        "duplicate_warning": "node.operations.review",
        "equal_open_task": "node.operations.review",
        "has_settings_of": "node.operations.review",
        "plan_for": "node.operations.review",
    },
    "consensus.chain.block": {
        "Commit": "consensus.chain.block:BlockCommit",
    },
    "consensus.chain.genesis": {
        "RuleDefaults": "consensus.chain.specification:StrategyDefaults",
    },
    "consensus.chain.task": {
        "Combination": "consensus.chain.specification",
        "Deadlines": "consensus.chain.specification",
        "MAX_CLIP_PERMILLE": "consensus.chain.specification",
        "MAX_CLUSTERS": "consensus.chain.specification",
        "MAX_HOSTILE_PERMILLE": "consensus.chain.specification",
        "MAX_MOMENTUM_PERMILLE": "consensus.chain.specification",
        "MAX_PHASE_MS": "consensus.chain.specification",
        "MAX_STEP_PERMILLE": "consensus.chain.specification",
        "PERMILLE": "consensus.chain.specification",
        "PhaseMilliseconds": "consensus.chain.specification",
        "ProbeMode": "consensus.chain.specification",
        "Rule": "consensus.chain.specification",
        "Similarity": "consensus.chain.specification",
        "Weighting": "consensus.chain.specification",
    },
    "consensus.chain.transaction": {
        "Admit": "consensus.chain.transaction:AdmitBody",
        "Aggregate": "consensus.chain.transaction:AggregateBody",
        "bitmap": "consensus.codec.bitmaps",
    },
    "consensus.ledger": {
        "money": "consensus.store.supply",
    },
    "consensus.rounds.label_check": {
        "CLEAR_GRADE": "consensus.chain.label_grades",
        "FAILING_STRIKES": "consensus.chain.label_grades",
        "GRADE_DIVISOR": "consensus.chain.label_grades",
        "LEARNED_GRADE": "consensus.chain.label_grades",
        "LabelVerdict": "consensus.chain.label_grades",
        "MAX_STRIKES": "consensus.chain.label_grades",
        "MIN_REPORTS": "consensus.chain.label_grades",
        "RELIABLE_GRADE": "consensus.chain.label_grades",
        "encode_report": "consensus.chain.label_grades",
        "label_verdicts": "consensus.chain.label_grades",
    },
    "consensus.rounds.phases": {
        "NO_AGGREGATOR": "consensus.rounds.replacement",
        "dismiss": "consensus.rounds.replacement",
    },
    "consensus.rounds.registration": {
        "waits": "_compat.names.consensus.rounds_registration",
    },
    "consensus.tendermint.messages": {
        "Evidence": "consensus.tendermint.messages:Contradiction",
        "Status": "consensus.tendermint.messages:AgreementStatus",
    },
    "consensus.validators.leaders": {
        "aggregators": "_compat.names.consensus.validators_leaders",
    },
    "fl.aggregate.prototypes": {
        "Probe": "fl.aggregate.prototypes:ProbeChoice",
    },
    "fl.aggregate.robust": {
        "clipped_mean": "_compat.names.fl.aggregate_robust",
        "krum": "_compat.names.fl.aggregate_robust",
        "multi_krum": "_compat.names.fl.aggregate_robust",
    },
    "fl.aggregate.screen": {
        "measure_updates": "_compat.names.fl.aggregate_screen",
    },
    "fl.aggregate.strategies": {
        "Rule": "fl.aggregate.strategies:AggregationRule",
    },
    "fl.dp.accounting": {
        "epsilon_of": "_compat.names.fl.dp_accounting",
        "exposure_of": "_compat.names.fl.dp_accounting",
        "noise_of": "_compat.names.fl.dp_accounting",
    },
    "fl.dp.dp_sgd": {
        "CHUNK": "fl.dp.clipping",
    },
    "fl.images.file": {
        "FAINT": "_compat.names.fl.images_file",
        "decode": "_compat.names.fl.images_file",
    },
    "fl.images.file_tree": {
        "files_of": "_compat.names.fl.images_file_tree",
    },
    "fl.images.folder": {
        "GREY_MODES": "fl.images.file",
        "IMAGE_FORMATS": "fl.images.file",
        "IMAGE_SUFFIXES": "fl.images.file",
        "MAX_ARCHIVE_SIZE": "fl.images.file_tree",
        "MAX_IMAGE_FILE_SIZE": "fl.images.file_tree",
        "MAX_THREADS": "fl.images.reader",
        "SPLITS": "fl.images.layout",
        "UNREAD_SUFFIXES": "_compat.names.fl.images_folder",
    },
    "fl.loaders.encoded": {
        "load_encoded": "fl.loaders.datasets",
        "read_records": "fl.loaders.datasets",
    },
    "fl.loaders.hugging_face": {
        "warn_of_other_classes": "_compat.names.fl.loaders_hugging_face",
    },
    "fl.methods.method": {
        "frozen": "_compat.names.fl.methods_method",
        "squared_distance": "fl.train.fitting",
    },
    "fl.methods.prior_rows": {
        "LOCAL_TRAININGS": "fl.train.settings",
        "PLAIN": "fl.train.settings",
        "PROTOTYPES": "fl.methods.paa",
        "SIMILARITIES": "fl.methods.paa",
    },
    "fl.models.frozen": {
        "CHUNK_VALUES": "fl.tensors.sketch",
        "SMALL_VALUE": "fl.tensors.sketch",
        "TOLERANCE": "fl.tensors.sketch",
        "UNIT": "fl.tensors.sketch",
    },
    "fl.recipes.own_model": {
        "RoundOptions": "_compat.names.node.site_training",
        "train_round": "_compat.names.node.site_training",
    },
    "fl.recipes.runner.native": {
        "PARTS_FACTOR": "_compat.names.fl.runner_native",
        "PARTS_S": "_compat.names.fl.runner_native",
    },
    "fl.scoring.label_check": {
        "BACKWARDS_AUC": "fl.scoring.label_grades",
        "BACKWARDS_Z": "fl.scoring.label_grades",
        "CLEAR_Z": "fl.scoring.label_grades",
        "MIN_PRECISION": "fl.scoring.label_grades",
        "rank_classes": "fl.scoring.label_grades",
    },
    "fl.scoring.model_choice": {
        "MIN_STANDARD_ERRORS": "fl.scoring.verdict",
        "choose_model": "_compat.names.fl.scoring_model_choice",
    },
    "fl.serving.export": {
        "FORMATS": "_compat.names.fl.serving_export",
    },
    "fl.serving.unlabelled_text": {
        "read_text_rows": "_compat.names.fl.serving_unlabelled_text",
    },
    "fl.sums.analyses.cautions": {
        "curve_notes": "_compat.names.fl.analyses_notes",
    },
    "fl.sums.analyses.engine": {
        "Analysis": "_compat.names.fl.analyses_engine",
    },
    "fl.sums.analyses.limits": {
        "MIN_ROUNDS": "_compat.names.fl.analyses_limits",
        "ROUNDS": "_compat.names.fl.analyses_limits",
    },
    "fl.sums.analyses.regressions.imputation_report": {
        "imputation_notes": "_compat.names.fl.analyses_notes",
    },
    "fl.support.devices": {
        "mixes_devices": "_compat.names.fl.support_devices",
    },
    "fl.tables.checks.checking": {
        "FEWEST": "fl.tables.schemas.findings",
        "MOST": "fl.tables.schemas.findings",
        "SHOWN_VALUES": "fl.tables.schemas.findings",
    },
    "fl.tables.draft.drafting": {
        "LIMIT_SCALES": "_compat.names.fl.draft_drafting",
        "MAX_LEVELS": "fl.tables.draft.categories",
        "MAX_VISITS": "fl.tables.draft.categories",
    },
    "fl.tables.readers.parquet": {
        "START": "_compat.names.fl.readers_parquet",
    },
    "fl.tables.readers.workbook": {
        "rows_of_workbook": "_compat.names.fl.readers_workbook",
    },
    "fl.tables.schemas.persons": {
        "MIN_PERSONS": "fl.tables.values.table",
    },
    "fl.train.local": {
        "DOUBT": "fl.train.fitting",
        "LABEL_SMOOTHING": "fl.train.settings",
        "MICRONATS": "fl.scoring.evaluation",
        "cross_entropy": "fl.train.fitting",
        "fit": "fl.train.fitting",
        "regularised": "_compat.names.node.site_training",
        "train": "_compat.names.fl.train_local",
        "train_tensors": "_compat.names.fl.train_local",
    },
    "fl.train.own_data": {
        "uniform_batches": "_compat.names.fl.train_own_data",
    },
    "node.api.comparison_text": {
        "Accuracies": "_compat.names.node.api_comparison_text",
        "last_accuracies": "_compat.names.node.api_comparison_text",
    },
    "node.api.site_scores": {
        "default_and_baseline": "_compat.names.node.api_comparison_text",
    },
    "node.audit.reexecution": {
        "COPY_BYTES": "_compat.names.node.audit_reexecution",
        "RoundAudit": "_compat.names.node.audit_reexecution",
        "file_id": "_compat.names.node.audit_reexecution",
    },
    "node.audit.verify": {
        "COPY_BYTES": "_compat.names.node.audit_reexecution",
    },
    "node.bft.driver": {
        "MAX_EARLY_PROPOSALS": "node.bft.message_filter",
        "MAX_EARLY_VOTES": "node.bft.message_filter",
    },
    "node.bft.message_filter": {
        "Judge": "node.bft.message_filter:ProposalChecks",
        "Reception": "node.bft.message_filter:MessageFilter",
    },
    "node.commands.console.analysis_text": {
        "FETCH_WAIT_S": "node.operations.results:RESULT_WAIT_S",
        "POLL_S": "node.operations.waiting",
    },
    "node.commands.console.measures": {
        "SHOWN_CLASSES": "node.formatting",
    },
    "node.commands.console.output": {
        "FULL_WIDTH": "_compat.names.commands.output_limits",
        "PIPE_WIDTH": "_compat.names.commands.output_limits",
        "SHORT_ID": "node.formatting",
        "duration": "node.formatting",
        "moment": "node.formatting",
        "short": "node.formatting",
    },
    "node.commands.console.sending": {
        "POLL_S": "node.operations.sending",
        "VALID_FOR_MS": "node.operations.sending",
    },
    "node.commands.console.task_report": {
        "SUM_SETTINGS": "node.api.record_text",
        "SHOWN_CANDIDATES": "node.operations.quote",
        "unprotected_text": "node.operations.quote",
    },
    "node.commands.datasets.data_inheritance": {
        "exact_sums_warnings": "node.privacy.owner.importing",
        "pinned_table": "node.privacy.owner.importing",
        "source_people": "node.privacy.owner.importing",
        "with_inherited_unit": "node.privacy.owner.importing",
    },
    "node.commands.datasets.data_source": {
        "read_dataset": "_compat.names.commands.datasets_importing",
        "task_inputs": "node.operations.sources",
    },
    "node.commands.datasets.data_tables": {
        "key_warnings": "node.privacy.owner.importing",
        "stored_table": "_compat.names.commands.datasets_importing",
        "with_offer": "_compat.names.commands.datasets_importing",
    },
    "node.commands.ledger.accounts": {
        "task": "node.commands.training.tasks",
        "task_list": "node.commands.training.tasks",
        "task_show": "node.commands.training.tasks",
    },
    "node.commands.ledger.chain": {
        "SHOWN_BODY": "_compat.names.commands.output_limits",
    },
    "node.commands.operations.node": {
        "journal": "node.commands.training.journal",
    },
    "node.commands.operations.testnet": {
        "DATASETS": "node.commands.operations._testnet_setup",
        "MAX_NODES": "node.commands.operations._testnet_setup",
        "MICRO": "_compat.names.commands.operations_testnet",
        "MILLE": "_compat.names.commands.operations_testnet",
    },
    "node.commands.proofs.proof": {
        "COPY_BYTES": "_compat.names.commands.proofs_proof",
    },
    "node.commands.training.chosen_model": {
        "FETCH_WAIT_S": "node.operations.local_models",
        "POLL_S": "node.operations.local_models",
        "ask_peers": "node.operations.local_models",
        "dataset_file": "node.operations.local_models",
        "own_data": "node.operations.local_models",
    },
    "node.commands.training.models": {
        "SHOWN_PREDICTIONS": "node.commands.training.predictions",
        "copy_model": "node.commands.training._model_files",
        "export_model": "node.commands.training._model_files",
        "mention_export": "node.commands.training._model_files",
        "model_predict": "node.commands.training.predictions",
    },
    "node.commands.training.predictor": {
        "Predictor": "_compat.names.commands.training_predictor",
        "choose_predictor": "_compat.names.commands.training_predictor",
        "require_fit": "node.operations.predictor",
        "trained_model": "node.operations.predictor",
    },
    "node.commands.training.task_result": {
        "RESULT_WAIT_S": "node.operations.results",
    },
    "node.commands.training.tasks": {
        "ACCEPTANCE_WAIT_S": "node.operations.publishing",
        "POLL_S": "node.operations.waiting",
        "RESULT_WAIT_S": "node.operations.results",
        "WHOLE": "_compat.names.commands.training_tasks",
        "cancel_task": "_compat.names.commands.training_tasks",
        "publish_draft": "_compat.names.commands.training_tasks",
        "require_publishable": "_compat.names.commands.training_tasks",
        "review_draft": "node.operations.review",
    },
    "node.data.datasets": {
        "has_exact_values": "_compat.names.node.data_datasets",
        "registration": "_compat.names.node.data_datasets",
    },
    "node.data.model_files": {
        "as_program": "_compat.names.node.data_model_files",
    },
    "node.diagnosis.doctor": {
        "FILES_BESIDE_CONNECTIONS": "node.diagnosis.machine",
        "FREE_DISK_FAILED_BYTES": "node.diagnosis.machine",
        "FREE_DISK_WARNING_BYTES": "node.diagnosis.machine",
        "Verdict": "node.diagnosis.checks:CheckResult",
        "private_data_check": "node.diagnosis.machine",
    },
    "node.duties.acceptance": {
        "known_architecture": "_compat.names.duties.duties_acceptance",
    },
    "node.duties.client": {
        "private_noise": "_compat.names.duties.duties_client",
    },
    "node.duties.failures": {
        "lacked_resources": "_compat.names.duties.duties_failures",
    },
    "node.duties.handlers": {
        "CUT_OFF": "node.duties.validator",
        "CannotFulfilError": "node.duties.errors",
        "MAX_SAMPLES_BYTES": "node.duties.validator",
        "MOMENTUM_PATIENCE_S": "node.duties.client",
        "PATIENCE_FLOOR_S": "node.duties.validator",
        "Tools": "node.duties.context",
        "differing": "_compat.names.duties.duties_validator",
        "training_job": "node.duties.client",
    },
    "node.duties.local_baseline": {
        "LARGE_MODEL_BYTES": "fl.train.settings",
        "MAX_WAITING": "_compat.names.duties.baseline_turns",
        "MIN_RESNET_STEPS": "fl.train.settings:RESNET_WARM_UP_STEPS",
        "MIN_STEPS": "fl.train.settings:WARM_UP_STEPS",
        "first_job": "_compat.names.node.site_training",
        "regularised_job": "_compat.names.node.site_training",
    },
    "node.duties.runner": {
        "Participant": "node.duties.runner:DutyRunner",
    },
    "node.duties.scoring": {
        "MAX_FAILURES": "node.duties._failure_policy:MAX_TRIES",
    },
    "node.duties.validator": {
        "Format": "_compat.names.duties.duties_validator",
        "differing": "_compat.names.duties.duties_validator",
    },
    "node.experiments.chain": {
        "ChainOptions": "_compat.names.experiments.chain",
    },
    "node.experiments.file": {
        "MAX_FILE_BYTES": "node.config.toml_file",
        "MAX_SHOWN": "node.config.toml_file",
        "Probe": "node.experiments.file:ProbeOptions",
        "REMEDIES": "node.config.toml_file",
    },
    "node.experiments.run_task": {
        "min_steps": "_compat.names.node.site_training",
    },
    "node.experiments.task": {
        "NUMERIC_TARGET": "node.tasks.conflicts",
    },
    "node.founding.initialisation": {
        "NO_BLOB": "consensus.chain.terms",
    },
    "node.founding.network_file": {
        "first_task": "_compat.names.node.rule_flags",
    },
    "node.experiments.round": {
        "Aggregate": "_compat.names.experiments.round",
        "Run": "node.experiments.classifier_run",
    },
    "node.keys.sealing": {
        "OVERHEAD_BYTES": "_compat.names.node.keys_sealing",
    },
    "node.p2p.adapters.libp2p_repairs": {
        "MAX_PROTOCOL_LINE": "node.p2p.adapters.negotiation",
    },
    "node.p2p.peers": {
        "MAX_REFUSALS": "node.p2p.refusals",
    },
    "node.p2p.protection.peer_slots": {
        "Verdict": "node.p2p.protection.peer_slots:Placement",
    },
    "node.p2p.transport.addresses": {
        "host_part": "node.p2p.transport.hosts",
        "is_loopback": "node.p2p.transport.hosts",
        "is_wildcard": "node.p2p.transport.hosts",
    },
    "node.p2p.transport.failures": {
        "unwrapped_errors": "node.exception_groups",
    },
    "node.p2p.transport.memory": {
        "Memory": "node.p2p.transport.memory:ConnectionMemory",
    },
    "node.p2p.transport.streams": {
        "GOSSIP": "node.p2p.transport.rate_limits",
    },
    "node.p2p.transport.tunnel": {
        "STATUS_LINE": "_compat.names.node.transport_tunnel",
    },
    "node.pages.mechanisms": {
        "MemberRow": "_compat.names.commands.pages_mechanisms",
        "member_rows": "_compat.names.commands.pages_mechanisms",
    },
    "node.pages.shown": {
        "MAP_WIDTH": "_compat.names.node.pages_shown",
        "UNIT": "node.api._cluster_evidence",
        "heat_map": "_compat.names.node.pages_shown",
    },
    "node.pages.steward_actions": {
        "POLL_S": "node.operations.sending",
        "VALID_FOR_MS": "node.operations.sending",
    },
    "node.reports.analysis_export": {
        "Item": "node.reports.naming",
        "MAX_PART_BYTES": "node.reports.naming",
        "OLD_CURVES": "node.reports.older_notes",
        "members": "node.reports.naming",
        "warnings": "_compat.names.node.reports_analysis_export",
    },
    "node.reports.analysis_plots": {
        "BOTTOM": "_compat.names.node.pages_analysis_plots",
        "Bar": "_compat.names.node.pages_analysis_plots",
        "CURVE_STYLES": "_compat.names.node.pages_analysis_plots",
        "FOREST_LEFT": "_compat.names.node.pages_analysis_plots",
        "FOREST_RIGHT": "_compat.names.node.pages_analysis_plots",
        "Forest": "_compat.names.node.pages_analysis_plots",
        "HISTOGRAM_HEIGHT": "_compat.names.node.pages_analysis_plots",
        "HISTOGRAM_WIDTH": "_compat.names.node.pages_analysis_plots",
        "Interval": "_compat.names.node.pages_analysis_plots",
        "LEFT": "_compat.names.node.pages_analysis_plots",
        "MIN_TICK_DISTANCE": "_compat.names.node.pages_analysis_plots",
        "RIGHT": "_compat.names.node.pages_analysis_plots",
        "ROW_HEIGHT": "_compat.names.node.pages_analysis_plots",
        "Steps": "_compat.names.node.pages_analysis_plots",
        "SurvivalPlot": "_compat.names.node.pages_analysis_plots",
        "TOP": "_compat.names.node.pages_analysis_plots",
        "forest_plot": "_compat.names.node.pages_analysis_plots",
        "histogram_bars": "_compat.names.node.pages_analysis_plots",
        "survival_plots": "_compat.names.node.pages_analysis_plots",
        "warnings": "_compat.names.node.reports_analysis_export",
    },
    "node.privacy.disclosure.consent": {
        "is_overridden": "_compat.names.node.privacy_disclosure",
    },
    "node.privacy.disclosure.exact": {
        "check_analysis": "_compat.names.node.privacy_disclosure",
        "check_consent": "node.privacy.disclosure.consent",
    },
    "node.privacy.guarantee": {
        "exposure_json": "_compat.names.node.privacy_guarantee",
        "reason_against": "_compat.names.node.privacy_guarantee",
    },
    "node.privacy.owner.enrolment": {
        "register_by_node": "node.privacy.owner._node_registration",
        "registered_dataset": "node.privacy.owner._node_registration",
    },
    "node.queries.inspector": {
        "Json": "node.api.learning_types",
        "MIN_PREFIX": "node.queries.references",
    },
    "node.queries.rounds": {
        "MAX_BLOCKS_SEARCHED": "node.queries.rewards",
        "explain": "node.queries.rewards",
        "rewards_json": "node.queries.rewards",
    },
    "node.queries.validators": {
        "Json": "node.api.learning_types",
    },
    "node.runtime.node": {
        "MAX_FINALS": "node.sync.announcements",
        "MAX_VOTE_BYTES": "node.runtime.router",
        "PENDING_TIMEOUT_S": "node.runtime.router",
        "SERVING_THREADS": "node.runtime.router",
        "TELL_PAUSE_S": "node.sync.announcements",
        "check_commit": "node.sync.announcements",
    },
    "node.tasks.assembly": {
        "resolve": "_compat.names.node.rule_flags",
    },
    "node.tasks.builder": {
        "COMPRESSED_SHARE": "node.tasks.task_file",
        "check_model_settings": "node.tasks.conflicts",
        "check_settings": "node.tasks.conflicts",
        "sized_terms": "_compat.names.node.tasks_builder",
        "unused_settings": "node.tasks.conflicts",
    },
    "node.tasks.publish": {
        "AS_ONE_MODEL": "node.tasks.builder",
        "LARGEST_START": "node.tasks.initial_model",
        "MOST_PARTICIPANTS": "node.tasks.builder",
        "check_publishable": "_compat.names.node.tasks_publish",
        "draft": "_compat.names.node.rule_flags",
        "read_start": "_compat.names.node.tasks_publish",
    },
    "node.tasks.sums": {
        "REGRESSIONS": "_compat.names.node.tasks_sums",
    },
    "node.tasks.task_file": {
        "ClassName": "_compat.names.node.tasks_task_file",
        "Learning": "node.tasks.task_file:TaskSettings",
        "TERM_FIELDS": "_compat.names.node.tasks_task_file",
    },
    "node.tasks.recipe_task": {
        "recipe_start": "_compat.names.node.tasks_recipe_task",
    },
    "node.testnets.models": {
        "describe_for_dataset": "_compat.names.node.tasks_recipe_task",
    },
    "node.testnets.homes": {
        "FIRST_PORT": "node.testnets.folder",
        "LAST_PORT": "node.testnets.folder",
        "LAUNCHER_SOCKET": "node.testnets.folder",
        "MAX_PORT": "node.testnets.folder",
        "PORT_ATTEMPTS": "node.testnets.folder",
        "RUN_FOLDER": "node.testnets.folder",
        "load_testnet": "node.testnets.folder",
    },
    "node.operations.local_models": {
        "BASELINE_POLL_S": "_compat.names.duties.baseline_waits",
        "IDLE_S": "_compat.names.duties.baseline_waits",
        "SCORING_S": "_compat.names.duties.baseline_waits",
        "baseline_progress": "_compat.names.duties.baseline_waits",
        "wait_for_baselines": "_compat.names.duties.baseline_waits",
    },
    "node.testnets.run": {
        "MEASURING_DEADLINE_S": "node.api.pending.wait:IDLE_S",
    },
    "node.operations.waiting": {
        "FIRST_LINE_S": "node.wait_notices",
        "MAX_INTERVAL_S": "node.wait_notices",
        "MIN_INTERVAL_S": "node.wait_notices",
    },
    "node.state.unconfirmed": {
        "is_unconfirmed": "_compat.names.node.state_unconfirmed",
    },
    "node.studies.delivery": {
        "BASELINE_POLL_S": "_compat.names.duties.baseline_waits",
        "SCORING_S": "_compat.names.duties.baseline_waits",
    },
    "node.studies.repeats.call": {
        "DRAFTS": "node.config.home_layout",
    },
    "node.studies.training_request": {
        "DRAFTS": "node.config.home_layout",
    },
    "node.testnets.demo": {
        "ALPHA": "_compat.names.node.testnets_demo",
        "LEARNING_RATE_MICRO": "_compat.names.node.testnets_demo",
        "LIVE_DISK_MB_PER_HOUR": "_compat.names.node.testnets_demo",
        "TEST_SHARE": "_compat.names.node.testnets_demo",
    },
    "node.commands.operations.progress": {
        "nodes_table": "_compat.names.commands.operations_progress",
    },
    "node.testnets.processes": {
        "LOG_TAIL_BYTES": "node.log_reading",
        "end_processes": "_compat.names.node.testnets_processes",
        "follow_logs": "node.log_reading",
    },
    "node.testnets.report": {
        "SHOWN_DIGITS": "node.testnets.checks",
        "payout_fault": "node.testnets.checks",
        "tokens_in": "node.testnets.checks",
        "values_fault": "node.testnets.checks",
    },
    "node.testnets.task": {
        "REGISTRATION_S": "node.tasks.venues",
    },
    "node.workers.coalition_jobs": {
        "open_samples": "_compat.names.duties.workers",
    },
    "node.workers.launcher": {
        "LAUNCHER_VARIABLE": "node.workers.launcher_client",
        "LauncherClient": "node.workers.launcher_client",
        "NODE_ENTRY": "node.workers.launcher_messages",
        "READY_DEADLINE_S": "node.workers.launcher_client",
        "RunningLauncher": "node.workers.launcher_client",
        "StartingLauncher": "node.workers.launcher_client",
        "WORKER_ENTRY": "node.workers.launcher_messages",
        "begin_launcher": "node.workers.launcher_client",
        "start_launcher": "node.workers.launcher_client",
    },
    "node.workers.pool": {
        "BASELINE_PATIENCE": "_compat.names.duties.baseline_turns",
        "MIN_PATIENCE_S": "_compat.names.duties.baseline_turns",
        "RESERVED_S": "_compat.names.duties.baseline_turns",
    },
    "node.workers.trainer": {
        "open_trainer": "_compat.names.duties.workers",
    },
    "node.workers.worker_jobs": {
        "DEVICES": "node.workers.learners",
        "PARTIAL_SUFFIX": "node.workers.job_files",
        "PREDICTION_INPUTS": "fl.loaders.datasets",
    },
}
"""Present path of a module to its retired names, each with the module that has it: `module` or `module:new_name`."""

RETIRED_METHODS = {
    "fl.recipes.runner.native": {
        "NativeRecipe.part_losses": "_compat.names.fl.runner_native",
    },
}
"""For modules of `RETIRED`: their classes' retired methods, each with the module that defines it as a function."""


class RetiredNames:
    """Import finder for the modules that have retired names."""

    def find_spec(self, name: str, path: Sequence[str] | None = None, _target: object = None) -> ModuleSpec | None:
        """The usual spec of a listed module, with our loader; None for every other module."""
        if not name.startswith(PREFIX) or name.removeprefix(PREFIX) not in RETIRED:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        vars(module)["__getattr__"] = partial(_retired, module)
        for name, path in RETIRED_METHODS.get(module.__name__.removeprefix(PREFIX), {}).items():
            owner, method = name.split(".")
            setattr(getattr(module, owner), method, getattr(import_module(PREFIX + path), method))


def _retired(module: ModuleType, name: str) -> object:
    names = RETIRED[module.__name__.removeprefix(PREFIX)]
    if name == "__all__":  # for star imports
        return [*(one for one in vars(module) if not one.startswith("_")), *names]
    if name not in names:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}", name=name, obj=module)
    path, _, new_name = names[name].partition(":")
    return getattr(import_module(PREFIX + path), new_name or name)
