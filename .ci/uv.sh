#!/usr/bin/env bash
# Prints the path of uv, which installs the dependencies of Python code. If it is missing, this script installs it once
# into the cache, from PyPI.
#
# TIDEMILL_PYTHON_UV names another one. TIDEMILL_CACHE (default ~/.cache/tidemill) contains the installed one.
set -euo pipefail
version=0.14.1
folder=${TIDEMILL_CACHE:-$HOME/.cache/tidemill}/uv-$version
say() { echo "uv.sh: $*" >&2; }

if [ -n "${TIDEMILL_PYTHON_UV:-}" ]; then echo "$TIDEMILL_PYTHON_UV"; exit; fi
if command -v uv; then exit; fi
if [ ! -x "$folder/bin/uv" ]; then
  say "uv is missing; installing version $version (once)"
  if ! python3 -m venv "$folder" >&2 || ! "$folder/bin/pip" install --quiet "uv==$version" >&2; then
    rm -rf "$folder"
    say "uv cannot be installed here. Install it: https://docs.astral.sh/uv"
    exit 1
  fi
fi
echo "$folder/bin/uv"
