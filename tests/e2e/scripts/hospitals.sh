# Founding by files with one task's schema, then a rejected task, predictions and an audit report.
mkdir trial
cd trial
python ../examples/hospitals/tables.py hospitals
bflnode data schema hospitals/cleveland.csv --outcome diagnosis --cut 1 --classes healthy,ill -o schema.toml
for name in budapest zurich longbeach; do bflnode data check hospitals/$name.csv --accept; done
bflnode found --draft=schema.toml --founders cleveland,budapest,zurich,longbeach > network.toml
sed -i 's/^# rounds = .*/rounds = 2/' network.toml
for name in cleveland budapest zurich longbeach; do
  bflnode init --home homes/$name --network network.toml --name $name --data table:hospitals/$name.csv \
    --port $((port += 1)) --rpc-port $((port += 1))
done
bflnode found network.toml homes/*/*.member -o genesis.json
for name in cleveland budapest zurich longbeach; do
  bflnode join genesis.json --home homes/$name --yes --approval manual
done
for name in cleveland budapest zurich longbeach; do bflnode start --home homes/$name --background & done; wait
bflnode task result 0 --wait -o heart.safetensors --home homes/cleveland
bflnode model eval --home homes/longbeach
bflnode reward explain --home homes/longbeach
printf 'name = "study"\nepsilon = 2\nrounds = 1\nreward = 0.2\nparticipants = 4\nmin_participants = 4\n' |
  cat - schema.toml > study.toml
sed 's/"study"/"greedy"/; s/^epsilon = 2/epsilon = 3.2/' study.toml > greedy.toml
bflnode task publish study.toml --yes --home homes/cleveland
bflnode task publish greedy.toml --yes --home homes/zurich
bflnode task pending --home homes/longbeach
for name in zurich cleveland budapest longbeach; do
  bflnode task approve study --home homes/$name
  bflnode task reject greedy --reason "too costly" --home homes/$name
done
bflnode task result study --wait --home homes/longbeach
head -6 hospitals/longbeach.csv | cut -d, -f1-13 > new.csv
bflnode model use study --home homes/longbeach
bflnode model predict new.csv --home homes/longbeach
bflnode data report -o report.json --home homes/longbeach
bflnode data report --verify report.json
for name in cleveland budapest zurich longbeach; do bflnode stop --home homes/$name; done
