#!/usr/bin/env bash
# Runs a local Tidemill cluster with N processes on 127.0.0.1, for experiments and tests. For production, see
# docs/operations.md and the systemd unit in this folder.
#
# Node 1 listens on the ports 7450 (gRPC), 7470 (peers) and 7480 (HTTP). The ports of each further node are 1,000
# higher. All files of a node are in $TIDEMILL_CLUSTER_DIR/node-ID: node.toml, data/, log, pid.
set -euo pipefail

usage() {
  cat <<'TEXT'
usage: cluster/cluster.sh COMMAND

  start [N]         start N nodes (default 3), or the stopped nodes of an existing cluster;
                    returns when all are ready
  status            print one line for each node; exit code 1 if a node is not ready
  kill ID [SIGNAL]  send a signal to a node (default 9, which kills it at once) and wait until it has ended
  stop [ID]         stop one node, or all, gracefully (SIGTERM)
  restart ID        stop a running node, start it again, and wait until it is ready
  logs ID [-f]      print the end of a node's log; -f follows it
  endpoints         print the gRPC addresses, for TIDEMILL_ENDPOINT
  wipe              kill all nodes and delete the cluster's folder

environment
  TIDEMILL_CLUSTER_DIR    the cluster's folder (default ./tidemill-cluster)
  TIDEMILL_CLUSTER_PORT   node 1's gRPC port (default 7450)
  TIDEMILL_PARTITIONS     partitions of a new cluster (default: one for each node, at least 2)
  TIDEMILL_BIN            the binary (default: the newest build of this clone, or from PATH)
  TIDEMILL_READY_SECONDS  maximum time until a node is ready (default 60)
TEXT
}

NODES_MAX=9 # node 9's ports stay below 32768, the start of the ports for outgoing connections
STOP_SECONDS=40 # longer than a node's own drain deadline
clone=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
dir=${TIDEMILL_CLUSTER_DIR:-./tidemill-cluster}
case $dir in /*) ;; *) dir=$PWD/${dir#./} ;; esac
base=${TIDEMILL_CLUSTER_PORT:-7450}
ready_seconds=${TIDEMILL_READY_SECONDS:-60}
marker=.tidemill-cluster # wipe deletes only a folder with this file
created=.created # the nodes have been ready once

die() { echo "cluster.sh: $*" >&2; exit 1; }
say() { echo "$*"; }

grpc_port() { echo $((base + ($1 - 1) * 1000)); }
peer_port() { echo $((base + ($1 - 1) * 1000 + 20)); }
http_port() { echo $((base + ($1 - 1) * 1000 + 30)); }
folder() { echo "$dir/node-$1"; }

binary() {
  if [ -n "${TIDEMILL_BIN:-}" ]; then
    [ -x "$TIDEMILL_BIN" ] || die "TIDEMILL_BIN=$TIDEMILL_BIN is not an executable file"
    echo "$TIDEMILL_BIN"
    return
  fi
  local target=${CARGO_TARGET_DIR:-$clone/target} newest="" file
  for file in "$target/release/tidemill" "$target/debug/tidemill"; do
    if [ -x "$file" ] && { [ -z "$newest" ] || [ "$file" -nt "$newest" ]; }; then newest=$file; fi
  done
  [ -n "$newest" ] || newest=$(command -v tidemill) || die "no tidemill binary: run make release, or set TIDEMILL_BIN"
  echo "$newest"
}

# Prints the cluster's node ids, one per line. Prints nothing if there is no cluster.
ids() {
  [ -f "$dir/$marker" ] || return 0
  seq 1 "$(cat "$dir/$marker")"
}

need_cluster() { [ -f "$dir/$marker" ] || die "no cluster in $dir: run cluster.sh start"; }

need_id() {
  need_cluster
  if [[ ! ${1:-} =~ ^[1-9]$ ]] || [ ! -d "$(folder "$1")" ]; then
    die "no node '${1:-}'; the nodes are $(ids | tr '\n' ' ')"
  fi
}

command_line() {
  if [ -r "/proc/$1/cmdline" ]; then tr '\0' ' ' < "/proc/$1/cmdline"; else ps -p "$1" -o args=; fi 2> /dev/null || true
}

# Prints the pid of a running node. A pid file can outlive its process, and the system reuses pids. Therefore also check
# that the process was started with this node's configuration.
pid_of() {
  local file pid
  file=$(folder "$1")/pid
  [ -f "$file" ] || return 0
  pid=$(cat "$file")
  if [ -n "$pid" ] && [[ $(command_line "$pid") == *"$(folder "$1")/node.toml"* ]]; then echo "$pid"; fi
}

# Prints the status code of an HTTP GET on 127.0.0.1, without curl. Prints nothing without a response.
http_status() {
  (
    exec 3<> "/dev/tcp/127.0.0.1/$1"
    printf 'GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n' "$2" >&3
    IFS=' ' read -r -t 2 _ code _ <&3
    echo "$code"
  ) 2> /dev/null || true
}

listens() { (exec 3<> "/dev/tcp/127.0.0.1/$1") 2> /dev/null; }

write_config() {
  local id=$1 count=$2 other
  mkdir -p "$(folder "$id")"
  {
    echo "# Written by cluster.sh; cluster/node.toml documents every key."
    echo "cluster_name = \"local\""
    echo "node_id = $id"
    echo "data_dir = \"$(folder "$id")/data\""
    echo "partitions = ${TIDEMILL_PARTITIONS:-$((count > 2 ? count : 2))}"
    echo
    echo "[listen]"
    echo "grpc = \"127.0.0.1:$(grpc_port "$id")\""
    echo "http = \"127.0.0.1:$(http_port "$id")\""
    echo "peer = \"127.0.0.1:$(peer_port "$id")\""
    echo
    echo "[cluster]"
    echo "bootstrap = ["
    for other in $(seq 1 "$count"); do
      echo "  { id = $other, peer = \"127.0.0.1:$(peer_port "$other")\", grpc = \"127.0.0.1:$(grpc_port "$other")\", http = \"127.0.0.1:$(http_port "$other")\" },"
    done
    echo "]"
  } > "$(folder "$id")/node.toml"
}

# Starts a node without waiting for it. Does nothing if the node is running.
launch() {
  local id=$1 bin=$2 port pid create=true
  [ -z "$(pid_of "$id")" ] || return 0
  for port in $(grpc_port "$id") $(peer_port "$id") $(http_port "$id"); do
    ! listens "$port" || die "node $id: port $port is in use by another process"
  done
  # A node without data may only create a cluster until all nodes have been ready once.
  [ ! -f "$dir/$created" ] || create=false
  # Job control puts the node into its own process group, so that Ctrl-C in this terminal does not stop it. Unset the
  # variables that would override the node's configuration.
  (
    set -m
    ulimit -n "$(ulimit -H -n)" 2> /dev/null || true
    nohup env -u TIDEMILL_NODE_ID -u TIDEMILL_DATA_DIR -u TIDEMILL_GRPC -u TIDEMILL_HTTP -u TIDEMILL_PEER -u TIDEMILL_CONFIG \
      "TIDEMILL_CREATE_CLUSTER=$create" TIDEMILL_DRAIN_NOTICE=0s "$bin" server --config "$(folder "$id")/node.toml" < /dev/null >> "$(folder "$id")/log" 2>&1 &
    echo $! > "$(folder "$id")/pid"
  )
  # For a moment the new process is still a copy of this shell, which pid_of does not recognise as a node.
  pid=$(cat "$(folder "$id")/pid")
  while [ -z "$(pid_of "$id")" ] && kill -0 "$pid" 2> /dev/null; do sleep 0.01; done
}

await_ready() {
  local id=$1 deadline=$((SECONDS + ready_seconds))
  until [ "$(http_status "$(http_port "$id")" /ready)" = 200 ]; do
    if [ -z "$(pid_of "$id")" ]; then
      tail -n 20 "$(folder "$id")/log" >&2
      die "node $id ended; above is the end of $(folder "$id")/log"
    fi
    [ $SECONDS -lt $deadline ] || die "node $id is not ready after $ready_seconds s (see cluster.sh logs $id)"
    sleep 0.1 # interval between two checks
  done
  say "node $id is ready: gRPC 127.0.0.1:$(grpc_port "$id"), http://127.0.0.1:$(http_port "$id"), pid $(pid_of "$id")"
}

# Waits until a node's process has ended. Returns false if it still runs after the given number of seconds.
await_gone() {
  local deadline=$((SECONDS + $2))
  while [ -n "$(pid_of "$1")" ]; do
    [ $SECONDS -lt $deadline ] || return 1
    sleep 0.05 # interval between two checks
  done
}

start() {
  local bin id count=${1:-}
  bin=$(binary)
  if [ -f "$dir/$marker" ]; then
    local have
    have=$(cat "$dir/$marker")
    [ -z "$count" ] || [ "$count" = "$have" ] || die "$dir contains a cluster of $have nodes; wipe it, or set TIDEMILL_CLUSTER_DIR"
  else
    count=${count:-3}
    [[ $count =~ ^[1-$NODES_MAX]$ ]] || die "start takes 1 to $NODES_MAX nodes, not '$count'"
    mkdir -p "$dir"
    [ -z "$(ls -A "$dir")" ] || die "$dir is not empty and contains no cluster"
    for id in $(seq 1 "$count"); do write_config "$id" "$count"; done
    echo "$count" > "$dir/$marker" # write this last: it marks the folder as complete
  fi
  for id in $(ids); do launch "$id" "$bin"; done
  for id in $(ids); do await_ready "$id"; done
  : > "$dir/$created"
}

status() {
  need_cluster
  local id pid code memory bad=0
  for id in $(ids); do
    pid=$(pid_of "$id")
    code=$(http_status "$(http_port "$id")" /ready)
    if [ -z "$pid" ]; then
      say "node $id  stopped"
      bad=1
      continue
    fi
    memory=$(awk '/^VmRSS/ {printf ", %d MB", $2 / 1024}' "/proc/$pid/status" 2> /dev/null || true)
    if [ "$code" = 200 ]; then code="ready"; else code="not ready (HTTP ${code:-no answer})" bad=1; fi
    say "node $id  $code  gRPC 127.0.0.1:$(grpc_port "$id"), http://127.0.0.1:$(http_port "$id"), pid $pid$memory"
  done
  return $bad
}

kill_node() {
  need_id "${1:-}"
  local signal=${2:-9} pid
  signal=${signal#-}
  pid=$(pid_of "$1")
  [ -n "$pid" ] || die "node $1 is not running"
  kill -s "$signal" "$pid"
  case $signal in
    9 | KILL | SIGKILL) await_gone "$1" 10 || die "node $1 (pid $pid) still runs 10 s after SIGKILL" ;;
    15 | TERM | SIGTERM | 2 | INT | SIGINT) await_gone "$1" $STOP_SECONDS || die "node $1 (pid $pid) did not end in $STOP_SECONDS s" ;;
    *) ;;
  esac
  say "node $1 got signal $signal"
}

# Sends the signal to all nodes before waiting, because nodes that stop together need not transfer leadership.
stop() {
  need_cluster
  local id pid stuck=0 which
  if [ $# -gt 0 ]; then need_id "$1" && which=$1; else which=$(ids); fi
  for id in $which; do
    pid=$(pid_of "$id")
    [ -z "$pid" ] || kill -s TERM "$pid" 2> /dev/null || true
  done
  for id in $which; do
    if await_gone "$id" $STOP_SECONDS; then
      say "node $id is stopped"
    else
      echo "cluster.sh: node $id did not drain in $STOP_SECONDS s; killing it" >&2
      kill -s KILL "$(pid_of "$id")" 2> /dev/null || true
      await_gone "$id" 10 || die "node $id still runs after SIGKILL"
      stuck=1
    fi
  done
  return $stuck
}

restart() {
  need_id "${1:-}"
  local bin
  bin=$(binary)
  [ -z "$(pid_of "$1")" ] || stop "$1"
  launch "$1" "$bin"
  await_ready "$1"
}

wipe() {
  if [ ! -f "$dir/$marker" ]; then
    say "no cluster in $dir"
    return
  fi
  local id pid
  for id in $(ids); do
    pid=$(pid_of "$id")
    [ -z "$pid" ] || kill -s KILL "$pid" 2> /dev/null || true
  done
  for id in $(ids); do
    await_gone "$id" 10 || die "node $id still runs after SIGKILL; nothing was deleted"
  done
  for id in $(ids); do rm -rf "$(folder "$id")"; done
  rm -f "$dir/$marker" "$dir/$created"
  rmdir "$dir" 2> /dev/null || say "$dir contains other files, which were kept"
  say "wiped $dir"
}

logs() {
  need_id "${1:-}"
  tail -n 100 ${2:+"$2"} "$(folder "$1")/log"
}

endpoints() {
  need_cluster
  local id all=""
  for id in $(ids); do all=$all,http://127.0.0.1:$(grpc_port "$id"); done
  echo "${all#,}"
}

command=${1:-help}
[ $# -eq 0 ] || shift
case $command in
  start) start "$@" ;;
  status) status ;;
  kill) kill_node "$@" ;;
  stop) stop "$@" ;;
  restart) restart "$@" ;;
  logs) logs "$@" ;;
  endpoints) endpoints ;;
  wipe) wipe ;;
  help | -h | --help) usage ;;
  *) usage >&2; exit 2 ;;
esac
