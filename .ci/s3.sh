#!/usr/bin/env bash
# Prints the path of moto_server, which imitates S3 for the tests of files. If it is missing, this script installs it once
# into the cache, from PyPI.
#
# TIDEMILL_CACHE (default ~/.cache/tidemill) contains the installed one.
set -euo pipefail
version=5.2.7
folder=${TIDEMILL_CACHE:-$HOME/.cache/tidemill}/moto-$version
say() { echo "s3.sh: $*" >&2; }

if command -v moto_server; then exit; fi
mkdir -p "$(dirname "$folder")"
# Several tests may ask at the same time.
exec 9>"$folder.lock"
flock 9
if [ ! -e "$folder/installed" ]; then
  say "moto is missing; installing version $version (once)"
  # The extra `server` would bring the dependencies of all other services of AWS.
  if ! python3 -m venv "$folder" >&2 || ! "$folder/bin/pip" install --quiet "moto[s3]==$version" flask flask-cors >&2; then
    rm -rf "$folder"
    say "moto cannot be installed here. Install it: pip install 'moto[server]'"
    exit 1
  fi
  touch "$folder/installed"
fi
echo "$folder/bin/moto_server"
