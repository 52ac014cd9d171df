# Founding by files with an exact analysis, then a model with shared noise.
mkdir trial
cd trial
python ../examples/stroke/tables.py sites $source
bflnode data schema sites/uk.csv --outcome poor_outcome --for-analysis -o schema.toml
bflnode found --draft=schema.toml --analysis logistic --founders uk,italy,switzerland,poland > network.toml
for name in uk italy switzerland poland; do
  bflnode init --home homes/$name --network network.toml --name $name --data table:sites/$name.csv \
    --port $((port += 1)) --rpc-port $((port += 1))
done
bflnode found network.toml homes/*/*.member -o genesis.json
for name in uk italy switzerland poland; do
  bflnode join genesis.json --home homes/$name --yes --exact --approval manual
done
for name in uk italy switzerland poland; do bflnode start --home homes/$name --background & done; wait
bflnode task result 0 --wait -o aspirin.proof --json > result.json --home homes/uk
printf 'name = "risk"\nshared_noise = true\nreward = 0.1\nrounds = 3\n' | cat - schema.toml > risk.toml
bflnode task publish risk.toml --dry-run --home homes/uk
bflnode task publish risk.toml --yes --home homes/uk
for name in uk italy switzerland poland; do
  bflnode data policy shard --peers uk,italy,switzerland,poland --home homes/$name
  bflnode task approve risk --home homes/$name
done
bflnode task result risk --wait --home homes/poland
bflnode model eval --task risk --home homes/poland
bflnode model predict sites/poland.csv --task risk --threshold 0.4 -o risks.csv --home homes/poland
for name in uk italy switzerland poland; do bflnode stop --home homes/$name; done
bflnode proof check aspirin.proof --genesis genesis.json
