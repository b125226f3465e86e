# shellcheck shell=bash
# The set-up and the timing that .ci/run and .ci/extended share. They source this in the checkout.

# A stage that takes longer gets a warning. It doesn't fail, because a busy machine isn't a bug.
BUDGET_S=${BUDGET_S:-600}
exec </dev/null
# With this variable, a test that lacks a program fails instead of being skipped.
export CI=true

# Install everything that the checks and tests need. The gate downloads nothing after this.
set_up() {
  local debian conda downloads
  "$(deploy/python)" deploy/environment.py --dev
  { read -ra debian && read -ra conda; } < <(.venv/bin/python -m tests.support.needs)
  export PATH="$PATH:$PWD/.venv-tools/bin"
  { install_conda_packages "${conda[@]}" && .venv/bin/python tools/ui/vendor.py --install; } &
  downloads=$!
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    install_debian_packages "${debian[@]}"
  fi
  wait $downloads
}

install_debian_packages() (
  missing=()
  for package; do
    dpkg -s "$package" >/dev/null 2>&1 || missing+=("$package")
  done
  [ ${#missing[@]} -gt 0 ] || exit 0
  echo "Installing ${missing[*]}"
  export DEBIAN_FRONTEND=noninteractive
  apt-get update -qq -o Acquire::Retries=3
  # Keep the packages from starting their daemons, because the tests start their own.
  if [ ! -e /usr/sbin/policy-rc.d ]; then
    trap 'rm -f /usr/sbin/policy-rc.d' EXIT
    printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
    chmod +x /usr/sbin/policy-rc.d
  fi
  apt-get install -y -qq -o Acquire::Retries=3 --no-install-recommends "${missing[@]}" >/dev/null
  # A server that only the tests need must not open this machine at its next boot.
  [[ " ${missing[*]} " != *" openssh-server "* ]] || systemctl -q disable ssh
  [[ " ${missing[*]} " != *" haproxy "* ]] || systemctl -q disable haproxy
  [[ " ${missing[*]} " != *" pdns-server "* ]] || systemctl -q disable pdns
)

install_conda_packages() {
  local folder=$PWD/.venv-tools
  if ! command -v micromamba >/dev/null; then
    echo "micromamba isn't installed. Tests will fail unless you have: $*" >&2
  elif [ "$(cat "$folder/installed" 2>/dev/null)" != "$*" ]; then
    rm -rf "$folder"
    micromamba create -y -q -p "$folder" -c conda-forge "$@"
    echo "$*" >"$folder/installed"
  fi
}

pytest() {
  .venv/bin/python -m pytest -n 2 --dist loadgroup --durations 10 "$@"
}

results=()
status=0

# Run `run_stage NAME` for each name, even after a failure. Record the results and the times.
run_stages() {
  local name code started seconds result
  for name; do
    echo "=== $name"
    started=$SECONDS
    # Bash ignores `set -e` inside a condition, so the exit code is tested afterwards.
    set +e
    (set -e; run_stage "$name")
    code=$?
    set -e
    if [ $code = 0 ]; then result=passed; else result=FAILED status=1; fi
    seconds=$((SECONDS - started))
    result="$name $result in $((seconds / 60)) min $((seconds % 60)) s"
    [ $seconds -le "$BUDGET_S" ] || result+=". WARNING: its budget is $((BUDGET_S / 60)) min"
    results+=("$result")
  done
}

# Print the recorded results, and fail if a stage has failed.
print_results() {
  printf '=== %s\n' "${results[@]}"
  return $status
}
