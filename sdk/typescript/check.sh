#!/usr/bin/env bash
# Builds and checks the TypeScript package.
#
#   check.sh build    write dist/
#   check.sh lint     check the format and the types
#   check.sh format   format the sources
#   check.sh test [package|scenarios]
#                     run the package's tests and ../scenarios, with servers that run $TIDEMILL_BIN
#
# Needs no Node.js: .ci/node.sh fetches one.
set -euo pipefail
[ -z "${TIDEMILL_BIN:-}" ] || TIDEMILL_BIN=$(realpath "$TIDEMILL_BIN")
cd "$(dirname "$0")"

prepare() {
  local node
  node=$(../../.ci/node.sh) || return 1
  export PATH="$node:$PATH"
  if ! cmp -s package-lock.json node_modules/.installed; then
    npm ci --ignore-scripts --no-audit --no-fund --loglevel error >&2 || return 1
    cp package-lock.json node_modules/.installed
  fi
}

build() {
  rm -rf dist && npm run --silent build
}

# Each example of the README begins with its file's name. Those without one are not allowed, so that none stays untested.
build_tests() {
  rm -rf readme build && mkdir readme || return 1
  awk '/^```$/ { file = "" }
    file { print > file }
    /^```ts$/ { getline; if ($1 != "//" || $2 !~ /\.ts$/) { print "README.md:" NR ": no file name"; exit 1 }
      file = "readme/" $2 }' README.md || return 1
  node_modules/.bin/tsc --project tsconfig.test.json
}

run_tests() {
  local files=() log status=0 passed failed
  [ "${1:-}" = scenarios ] || files+=(build/typescript/test/*.test.js build/typescript/readme/*.test.js)
  [ "${1:-}" = package ] || files+=(build/scenarios/driver.js)
  log=$(mktemp)
  node --test --test-reporter spec --test-concurrency 2 "${files[@]}" 2>&1 | tee "$log" || status=1
  passed=$(awk '$2 == "pass" && NF == 3 { sum += $3 } END { print sum + 0 }' "$log")
  failed=$(awk '($2 == "fail" || $2 == "cancelled") && NF == 3 { sum += $3 } END { print sum + 0 }' "$log")
  rm -f "$log"
  if [ $status -ne 0 ] && [ "$failed" -eq 0 ]; then failed=1; fi
  echo "$passed passed, $failed failed"
  return $status
}

case ${1:-} in
  build) prepare && build ;;
  lint) prepare && npm run --silent lint && build && build_tests ;;
  format) prepare && npm run --silent format ;;
  test)
    export TIDEMILL_BIN NO_COLOR=1
    if [ ! -x "${TIDEMILL_BIN:-}" ]; then
      echo "TIDEMILL_BIN must be the path of the program tidemill" >&2
    elif prepare && build && build_tests; then
      run_tests "${2:-}"
      exit
    fi
    echo "0 passed, 1 failed"
    exit 1
    ;;
  *) echo "usage: check.sh build|lint|format|test" >&2; exit 2 ;;
esac
