#!/usr/bin/env bash
# The demo: starts three local nodes with the sample flows and runs 1,000 executions. Meanwhile it kills the leader with
# SIGKILL and restarts it. Then it shows that nothing was lost, and moves orders from one API to another. `make demo`
# builds the binaries and runs this script.
#
#   TIDEMILL_DEMO_KEEP=1       keep the cluster and the worker running at the end
#   TIDEMILL_DEMO_EXECUTIONS   number of executions (default 1000)
#
# All files are in a temporary folder, which the script deletes at the end.
set -euo pipefail

clone=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
bin=${TIDEMILL_BIN:?run make demo, or set TIDEMILL_BIN}
apis=${TIDEMILL_DEMO_APIS:-$(dirname "$bin")/demo_apis}
executions=${TIDEMILL_DEMO_EXECUTIONS:-1000}
rate=200 # per second, also during the outage: latency counts from the time at which an execution was due
work=$(mktemp -d "${TMPDIR:-/tmp}/tidemill-demo.XXXXXX")
export TIDEMILL_CLUSTER_DIR=$work/cluster TIDEMILL_BIN=$bin
# Use separate ports, so that an already running cluster is not affected.
export TIDEMILL_CLUSTER_PORT=${TIDEMILL_CLUSTER_PORT:-7650}
cluster=$clone/cluster/cluster.sh
worker_pid="" hooks_pid="" apis_pid=""

if [ -t 1 ]; then bold=$'\e[1m' dim=$'\e[2m' off=$'\e[0m'; else bold="" dim="" off=""; fi
title() { printf '\n%s== %s%s\n' "$bold" "$*" "$off"; }
say() { printf '%s\n' "$*"; }
run() { printf '%s$ tidemill %s%s\n' "$dim" "$*" "$off"; "$bin" "$@"; }

clean_up() {
  local code=$?
  if [ $code -eq 0 ] && [ -n "${TIDEMILL_DEMO_KEEP:-}" ]; then
    say ""
    say "The cluster and the worker (pid $worker_pid) are still running:"
    say "  Console     http://127.0.0.1:$http_port/console/"
    say "  Webhooks    http://127.0.0.1:$http_port/hook/FLOW"
    say "  gRPC        ${TIDEMILL_ENDPOINT%%,*}"
    say "To stop them:"
    say "  kill $worker_pid; TIDEMILL_CLUSTER_DIR=$TIDEMILL_CLUSTER_DIR TIDEMILL_CLUSTER_PORT=$TIDEMILL_CLUSTER_PORT $cluster wipe"
    return
  fi
  [ -z "$hooks_pid" ] || kill "$hooks_pid" 2> /dev/null || true
  [ -z "$apis_pid" ] || kill "$apis_pid" 2> /dev/null || true
  [ -z "$worker_pid" ] || kill "$worker_pid" 2> /dev/null || true
  [ -z "$worker_pid" ] || wait "$worker_pid" 2> /dev/null || true
  if [ $code -ne 0 ]; then
    say "demo: failed; the last lines of each node's log:" >&2
    for id in 1 2 3; do "$cluster" logs $id >&2 || true; done
  fi
  "$cluster" wipe > /dev/null 2>&1 || true
  rm -rf "$work"
}
trap clean_up EXIT

# Waits until a command succeeds, for at most one minute.
await() {
  local what=$1 deadline=$((SECONDS + 60))
  shift
  until "$@" > /dev/null 2>&1; do
    if [ $SECONDS -ge $deadline ]; then say "demo: $what did not happen within a minute" >&2; return 1; fi
    sleep 0.05
  done
}

# Prints the value of a key in a one-line JSON document. Works for numbers and simple texts.
field() { sed -n "s/.*\"$1\": *\"\{0,1\}\([^\",}]*\).*/\1/p" | head -n 1; }

# Prints the value of a key on each line.
field_of() { sed -n "s/.*\"$1\": *\"\{0,1\}\([^\",}]*\).*/\1/p"; }

title "Three nodes"
TIDEMILL_SECRETS_KEY=$("$bin" secrets key) # encrypts the credentials of connections
export TIDEMILL_SECRETS_KEY
"$cluster" start 3
TIDEMILL_ENDPOINT=$("$cluster" endpoints)
export TIDEMILL_ENDPOINT
run cluster status

title "A worker for the sample components"
"$bin" worker example --concurrency 512 > "$work/worker.log" 2>&1 &
worker_pid=$!
say "worker example is running as pid $worker_pid"

title "The Open Integration Hub's sample flows, unmodified: applied, published, started"
flows=()
for file in "$clone"/tests/data/oih-flows/*.json; do
  case $file in */components.json) ;; *) flows+=("$file") ;; esac
done
run flow apply "${flows[@]}" "$clone/cluster/demo/orders.yaml" "$clone/cluster/demo/tick.yaml" "$clone/cluster/demo/hook.yaml" --publish --start --timeout 60s
run flow list

title "$executions executions of demo-orders, $rate per second, with a killed leader at half time"
flow_partition=$("$bin" flow get demo-orders --output json | field partition)
leader_of() {
  "$bin" cluster status --output json --timeout 2s | tr '{' '\n' | grep "\"id\": *$1[,}]" | grep '"leader"' | field leader
}
http_port=$((TIDEMILL_CLUSTER_PORT + 30))
http_ports=("$http_port" "$((http_port + 1000))" "$((http_port + 2000))")
"$clone/cluster/demo/hooks.sh" demo-hook "$work/hooks.stop" "${http_ports[@]}" > "$work/hooks" 2> "$work/hooks.errors" &
hooks_pid=$!
say "meanwhile, webhook requests go to all three nodes, and a schedule fires every second"
"$bin" execution start demo-orders --count "$executions" --rate "$rate" --parallel 1000 --wait --timeout 5m --output json \
  --data '{"n": 7}' > "$work/executions.json" 2> "$work/executions.progress" &
starter=$!
half_way() { [ "$(grep -c . "$work/executions.progress")" -gt 0 ] && [ "$(tail -n 1 "$work/executions.progress" | field ended)" -ge $((executions / 2)) ]; }
await "half of the executions" half_way
# A new cluster spreads its leaders in its first seconds.
leader=$(leader_of "$flow_partition")
say "partition $flow_partition is led by node $leader"
killed_at=$(date +%s%N)
"$cluster" kill "$leader" 9
new_leader() { local now; now=$(leader_of "$flow_partition"); [ -n "$now" ] && [ "$now" != 0 ] && [ "$now" != "$leader" ]; }
export TIDEMILL_ENDPOINT
all_endpoints=$TIDEMILL_ENDPOINT
await "a new leader" new_leader
took_ms=$((($(date +%s%N) - killed_at) / 1000000))
say "node $leader was killed with SIGKILL; node $(leader_of "$flow_partition") became the leader within $took_ms ms (measured by polling)"
"$cluster" restart "$leader"
wait $starter || { say "demo: not every execution succeeded:"; cat "$work/executions.json" "$work/executions.progress"; exit 1; }
TIDEMILL_ENDPOINT=$all_endpoints

title "The results"
"$bin" execution list demo-orders --limit 5
say ""
sed 's/[,{}]/\n/g' "$work/executions.json" | sed -n 's/^ *"\([a-z0-9_]*\)": *\(.*\)$/  \1 \2/p'

title "The schedule fired every second: its ledger has each occurrence once"
run schedule ledger demo-tick
"$bin" schedule ledger demo-tick --last 0 --output json | tr '{' '\n' | grep '"at"' | field_of at | sort > "$work/seconds"
seconds=$(grep -c . "$work/seconds")
twice=$(uniq -d "$work/seconds" | grep -c . || true)
first=$(date -u -d "$(head -n 1 "$work/seconds")" +%s)
last=$(date -u -d "$(tail -n 1 "$work/seconds")" +%s)
say "$seconds occurrences from the first to the last second, $twice duplicates, $((last - first + 1 - seconds)) missing"
if [ "$twice" -ne 0 ] || [ $((last - first + 1)) -ne "$seconds" ]; then say "demo: an occurrence is missing or duplicated"; exit 1; fi

title "Webhooks: each request with the response 200 started one execution"
touch "$work/hooks.stop"
wait "$hooks_pid" || { say "demo: sending webhook requests failed:"; cat "$work/hooks.errors"; exit 1; }
hooks_pid=""
sent=$(grep -c . "$work/hooks")
stored=$("$bin" execution list demo-hook --limit 0 --output json | tr '{' '\n' | grep -c '"id"' || true)
refused=$(awk '$4 != 200' "$work/hooks" | grep -c . || true)
awk '$2 > most {most = $2} $3 > longest {longest = $3} $2 > 1 {again += 1}
  END {printf "%d requests; %d were retried, with up to %d attempts; the longest took %d ms\n", NR, again, most, longest}' "$work/hooks"
say "$sent requests with unique ids, $refused without a response 200, $stored executions"
if [ "$refused" -ne 0 ] || [ "$sent" -ne "$stored" ]; then say "demo: a webhook request is missing or duplicated"; exit 1; fi

title "Commits in sequence per execution"
say "demo-orders, with three worker steps, takes 4. An execution takes one more if it started after the kill, but"
say "before the worker had reached the new leader: its first step then had to wait for a lease."
for id in 1 2 3; do
  port=$((http_port + (id - 1) * 1000))
  exec 3<> "/dev/tcp/127.0.0.1/$port"
  printf 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3
  grep -E '^tidemill_execution_commits_in_sequence_(count|bucket\{le="(4|5|6|8)"\})' <&3 | sed "s/^/node $id: /" || true
  exec 3>&-
done

title "Orders from one API to another, with a pause and a lost answer"
DEMO_SECRET=demo-$RANDOM$RANDOM
export DEMO_SECRET
"$apis" > "$work/apis" &
apis_pid=$!
await "the start of the APIs" grep -q '^ledger ' "$work/apis"
url_of() { awk -v api="$1" '$1 == api {print $2}' "$work/apis"; }
sed -e "s|SHOP_URL|$(url_of shop)|" -e "s|LEDGER_URL|$(url_of ledger)|" "$clone/cluster/demo/transfer.yaml" > "$work/transfer.yaml"
run apply -f "$work/transfer.yaml"
run connection test demo-ledger
run flow publish demo-transfer
run flow start demo-transfer
run execution start demo-transfer --wait --timeout 60s > "$work/transfer" || { cat "$work/transfer" "$work/apis"; exit 1; }
head -n 2 "$work/transfer"
say ""
say "what the APIs have seen:"
sed '1,2d; s/^/  /' "$work/apis"
booked=$(grep -c ' booked' "$work/apis" || true)
again=$(grep -c 'already booked' "$work/apis" || true)
say "12 orders, $((booked - again)) booked, $again requests repeated with the same idempotency key"
if [ $((booked - again)) -ne 12 ] || [ "$again" -ne 1 ]; then say "demo: an order is missing or was booked twice"; exit 1; fi
say ""
say "what the execution shows of the first booking:"
transfer=$("$bin" execution list demo-transfer --limit 1 --output json | tr '{' '\n' | field id)
run execution steps "$transfer" --step 1 --messages
kill "$apis_pid"
apis_pid=""

title "The journal: unbroken and identical on every node"
run journal verify

title "What to read next"
say "  README.md              your first flow: tidemill dev, flow apply, execution watch"
say "  docs/flows.md          what a flow can contain, and how it runs"
say "  docs/http.md           requests to any API, without code"
say "  docs/workers.md        your own worker in Rust, or in any language over gRPC (proto/)"
say "  docs/operations.md     a production cluster: bootstrap, rolling restart, backup"
say "  docs/architecture.md   how it works inside"

title "What to try next"
say "  tidemill dev                      one node with its web console, for flows of your own"
if [ -z "${TIDEMILL_DEMO_KEEP:-}" ]; then
  say "  TIDEMILL_DEMO_KEEP=1 make demo    this again, and its three nodes and their console stay open"
fi
