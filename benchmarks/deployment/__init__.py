"""The parts of `benchmarks.flower_deployment`: one Flower app, its two runtimes, and their timelines."""
