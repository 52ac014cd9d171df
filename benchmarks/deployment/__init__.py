"""The parts of `nvflare_deployment` and `wide_area`: an NVFlare job, its two runtimes, and emulated links."""
