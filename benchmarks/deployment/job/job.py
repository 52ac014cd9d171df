"""The benchmark's NVFlare job. `nvflare_deployment.py` copies it, and adds settings.toml."""

import sys
import tomllib
from pathlib import Path

from nvflare.app_opt.pt.recipes.fedavg import FedAvgRecipe
from nvflare.recipe import ProdEnv

settings = tomllib.loads(Path("settings.toml").read_text())
recipe = FedAvgRecipe(
    name="timed",
    min_clients=settings["sites"],
    num_rounds=settings["rounds"],
    model={"class_path": "models.Named", "args": {"name": settings["model"]}},
    train_script="client.py",
    train_args=f"{settings['model']} {settings['output']} {' '.join(settings['shards'])}",
)
recipe.add_server_file("models.py")
if settings["interval_s"]:
    recipe.add_server_config({"server": {"task_request_interval": settings["interval_s"]}})
if len(sys.argv) == 1:
    recipe.export("exported")
else:
    run = recipe.execute(ProdEnv(startup_kit_location=sys.argv[1], username=Path(sys.argv[1]).name, login_timeout=120))
    run.get_result()
