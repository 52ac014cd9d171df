"""An NVFlare job: multinomial logistic regression on the 8 x 8 digits, with NumPy."""

import numpy as np
from nvflare.app_common.np.recipes.fedavg import NumpyFedAvgRecipe
from nvflare.recipe import SimEnv

recipe = NumpyFedAvgRecipe(
    name="digits",
    min_clients=4,
    num_rounds=5,
    model=np.zeros((65, 10)),
    train_script="client.py",
    train_args="--steps 20",
)
recipe.execute(SimEnv(num_clients=4))
