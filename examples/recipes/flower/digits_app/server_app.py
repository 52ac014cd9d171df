import numpy as np
from flwr.app import ArrayRecord, ConfigRecord
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

app = ServerApp()


@app.main()
def main(grid, context):
    settings = context.run_config
    initial = ArrayRecord([np.zeros((64, 10)), np.zeros(10)])
    config = ConfigRecord({"lr": settings["learning-rate"]})
    FedAvg().start(grid, initial, num_rounds=settings["num-server-rounds"], train_config=config)
