# Founding by files with a data dictionary, then the notebook's plan.
mkdir trial
cd trial
cp ../examples/colon/*.toml ../examples/colon/colon.ipynb .
python ../examples/colon/tables.py sites
for name in north east south west; do
  bflnode init --home homes/$name --network network.toml --name $name --data table:sites/$name.csv \
    --port $((port += 1)) --rpc-port $((port += 1))
done
bflnode found network.toml homes/*/*.member -o genesis.json
for name in north east south west; do bflnode join genesis.json --home homes/$name --yes --approval manual; done
for name in north east south west; do bflnode start --home homes/$name --background & done; wait
$notebook publish
for name in north east south west; do bflnode task approve paper --exact --home homes/$name; done
$notebook all
for name in north east south west; do bflnode stop --home homes/$name; done
