#!/bin/sh
# Installs, upgrades or removes zenmesh for this user. It does not require root or, on most machines, a compiler.
# Everything is in functions that are only called on the last line, so a partial download does nothing.
set -eu

UV_VERSION=0.13.15

usage() {
  cat <<'END'
Usage: sh install.sh [OPTIONS] [GIT-URL [BRANCH|TAG|COMMIT]]

Installs zenmesh from this checkout, or from GIT-URL. Run it again to upgrade.

  --no-modify-path  Do not add the command's directory to the PATH in your shell's profile.
  --no-restart      Keep services and background nodes on the old version until you restart them.
  --uninstall       Stop all nodes and remove zenmesh, its services and its agents. Homes are kept.
END
}

say() { printf '%s\n' "$*"; }
has() { command -v "$1" >/dev/null 2>&1; }
fail() {
  printf 'install.sh: %s\n' "$*" >&2
  exit 1
}
misuse() {
  printf 'install.sh: %s\n' "$*" >&2
  usage >&2
  exit 2
}

# Prints the command that installs the given packages on this distribution.
package_command() {
  system=$(uname -s)
  if [ -r /etc/os-release ]; then system=$(. /etc/os-release && say "${ID:-} ${ID_LIKE:-}"); fi
  case " $system " in
    *" debian "* | *" ubuntu "*) say "sudo apt install $*" ;;
    *" fedora "* | *" rhel "* | *" centos "*) say "sudo dnf install $*" ;;
    *" arch "*) say "sudo pacman -S $*" ;;
    *suse*) say "sudo zypper install $*" ;;
    *" alpine "*) say "sudo apk add $*" ;;
    *" void "*) say "sudo xbps-install $*" ;;
    *" nixos "*) say "nix-env -f '<nixpkgs>' -iA $*" ;;
    " Darwin ") say "brew install $*" ;;
    *) say "install $* with your package manager" ;;
  esac
}

# Prints the build tools required for libraries that have no wheel for this machine.
compilers() {
  if [ "$(uname -sm)" = 'Darwin x86_64' ]; then
    say " On an Intel Mac, building libraries requires \`xcode-select --install\` and: brew install rust openssl"
  fi
}

# Sets $uv to the first uv that supports the options used here.
find_uv() {
  for uv in "$data/uv/bin/uv" uv; do
    if "$uv" tool install --help 2>/dev/null | grep -q -e --constraints; then return 0; fi
  done
  return 1
}

# Try pip first, because it respects the user's index and proxy settings.
fetch_uv() {
  say "Downloading uv $UV_VERSION to $data/uv"
  rm -rf "$data/uv"
  pip=
  if python3 -m pip --version >/dev/null 2>&1; then
    pip=python3
  elif python3 -m venv "$scratch/venv" >/dev/null 2>&1; then
    pip=$scratch/venv/bin/python
  fi
  if [ -n "$pip" ]; then
    "$pip" -m pip install --quiet --disable-pip-version-check --no-cache-dir --only-binary :all: \
      --target "$data/uv" "uv==$UV_VERSION" || say "Failed to install uv with pip. Trying uv's own installer."
    if find_uv; then return; fi
  fi
  address=https://astral.sh/uv/$UV_VERSION/install.sh
  if has curl; then
    curl --proto =https --fail --silent --show-error --location --output "$scratch/uv.sh" "$address"
  elif has wget; then
    wget --quiet -O "$scratch/uv.sh" "$address"
  else
    fail "downloading uv requires pip, curl or wget: $(package_command curl)"
  fi || fail "failed to download $address. Install uv yourself, and run this again."
  UV_UNMANAGED_INSTALL=$data/uv/bin sh "$scratch/uv.sh" --quiet || fail "uv's installer failed."
  find_uv || fail "the downloaded uv does not run on this machine. Install uv yourself, and run this again."
}

# The clone is kept: it records the URL and branch for the next upgrade, and uv refers to it.
fetch_source() {
  has git || fail "installing from a git URL requires git: $(package_command git)"
  say "Fetching the source"
  git clone --quiet -- "$url" "$scratch/source" || fail "failed to clone the repository."
  if [ -n "$ref" ]; then
    git -C "$scratch/source" -c advice.detachedHead=false checkout --quiet "$ref" -- ||
      fail "the repository has no branch, tag or commit $ref."
    git -C "$scratch/source" config zenmesh.ref "$ref"
  fi
  is_source "$scratch/source" || fail "that repository does not contain zenmesh."
  rm -rf "$data/source"
  mv "$scratch/source" "$data/source"
  source=$data/source
}

is_source() { [ -f "$1/packaging/fastecdsa-shim/pyproject.toml" ] && [ -f "$1/requirements-dev.lock" ]; }

find_source() {
  source=
  if [ -f "$0" ]; then source=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd -P); fi
  if [ -z "$url" ] && is_source "$source" && [ "$source" != "$data/source" ]; then return; fi
  if [ -z "$url" ]; then
    [ -d "$data/source/.git" ] || misuse "not in a zenmesh checkout: specify a git URL."
    url=$(git -C "$data/source" config remote.origin.url)
    ref=$(git -C "$data/source" config zenmesh.ref || true)
  fi
  fetch_source
}

# Runs `refresh`, `keep` or `remove` on the services and nodes. Versions before 0.5 lack this module.
nodes() {
  if "$python" -I -c 'import bootstrap.system.service' 2>/dev/null; then
    "$python" -I -m bootstrap.system "$1" "$uv_tools/zenmesh"
  fi
}

name_missing() {
  has git || say "git is not installed. It is required to send and lend repositories: $(package_command git)"
  if [ "$(uname -s)" != Linux ]; then
    say "The sandbox is not supported on this system. You can borrow coding agents here, but not lend them."
    return
  fi
  has bwrap || say "bubblewrap is not installed. It is required for lending: $(package_command bubblewrap)"
}

# Sets $typed to the command that works in this terminal.
put_on_path() {
  typed=zenmesh
  found=$(command -v zenmesh || true)
  if [ -n "$found" ] && cmp -s "$found" "$bin/zenmesh"; then return; fi
  typed=\"$bin/zenmesh\"
  if [ -n "$found" ]; then
    say "Another zenmesh comes first on your PATH: $found. This one is $bin/zenmesh."
  elif [ "$modify_path" ] && "$uv" tool update-shell --quiet 2>/dev/null; then
    say "Added $bin to the PATH in your shell's profile. This takes effect in new terminals."
  else
    say "$bin is not on the PATH of this terminal. Run: export PATH=\"$bin:\$PATH\""
  fi
}

# Read the Python versions and shim packages from the source, since it may be older or newer than this script.
# Paths are relative, because uv splits some options at spaces. Only the larger lock has the libraries of `zenmesh mcp`.
install_here() {
  pythons=$(sed -n 's/^requires-python = "\([^"]*\)".*/\1/p' pyproject.toml)
  for shim in ./packaging/*-shim; do set -- "$@" --with "$shim"; done
  "$uv" tool install --quiet --force --python "$pythons" --compile-bytecode --reinstall-package zenmesh \
    --constraints requirements-dev.lock "$@" '.[mcp]'
}

# Sets $python to the installed version's interpreter, if any. Up to 0.6, the script installed into $uv_tools.
find_installed() {
  uv_tools=$("$uv" tool dir --color never)
  bin=$("$uv" tool dir --bin --color never)
  for tools in "$data/current" "$uv_tools"; do
    if [ -d "$tools/zenmesh" ]; then
      python=$(cd "$tools" && pwd -P)/zenmesh/bin/python
      return 0
    fi
  done
  return 1
}

# A running node keeps loading files, so each version gets a new directory, and a symlink selects the current one.
install_beside() {
  mkdir -p "$data/versions" "$bin"
  unfinished=$(mktemp -d "$data/versions/$(date +%Y-%m-%d)-XXXXXX")
  chmod "$(umask -S)" "$unfinished"
  (cd "$source" && export UV_TOOL_DIR="$unfinished" UV_TOOL_BIN_DIR="$unfinished/bin" && install_here) || cannot_install
  switch_to "$unfinished"
  if [ "$restart" ]; then step=refresh; else step=keep; fi
  nodes "$step" || fail "a node failed to restart. To see a service's log, run \`zenmesh service logs\`."
}

# Releases up to 0.6 are installed where their own script expects them.
install_earlier_release() {
  (cd "$source" && install_here) || cannot_install
  switch_to "$uv_tools"
  if [ "$restart" ]; then nodes refresh || fail "a service failed to restart: see \`zenmesh service logs\`."; fi
  if [ "$upgrade" ]; then say "Restart any relays, and any nodes that do not run as a service."; fi
}

cannot_install() { fail "uv could not install zenmesh.$(compilers)"; }

switch_to() {
  version=$("$1/zenmesh/bin/zenmesh" version) || fail "the newly installed zenmesh failed to run."
  python=$1/zenmesh/bin/python
  unfinished=
  ln -sfn "$1" "$data/current"
  ln -sf "$data/current/zenmesh/bin/zenmesh" "$bin/zenmesh"
  say "Installed $version"
}

install() {
  mkdir -p "$data"
  data=$(cd "$data" && pwd -P)
  scratch=$(mktemp -d "$data/fetching-XXXXXX")
  unfinished=
  trap 'rm -rf "$scratch" ${unfinished:+"$unfinished"}' EXIT
  trap 'exit 130' HUP INT TERM
  find_source
  find_uv || fetch_uv
  upgrade=
  if find_installed; then
    upgrade=yes
  elif [ -e "$bin/zenmesh" ] || [ -L "$bin/zenmesh" ]; then
    fail "$bin/zenmesh belongs to another installation. Remove that file, and run this again."
  fi
  say "Installing zenmesh from $source"
  if [ -f "$source/bootstrap/system/versions.py" ]; then install_beside; else install_earlier_release; fi
  name_missing
  put_on_path
  if [ -z "$upgrade" ]; then
    say "Next, watch durable Python agents run on three local nodes: $typed demo"
    say "Then start your own node, which creates or joins a federation: $typed up"
    say "To write an agent in Python, follow $source/docs/start/tutorial.md"
  fi
}

uninstall() {
  if find_uv && find_installed; then
    "$python" -I -c 'import bootstrap' 2>/dev/null ||
      fail "zenmesh's Python is missing, so its services cannot be removed. Reinstall zenmesh, then uninstall it."
    nodes remove || fail "failed to stop a node, so zenmesh was not removed."
    rm -rf "$bin/zenmesh" "$data/current" "$data/versions" "$uv_tools/zenmesh"
    # The user may keep homes or other files in this directory. A home has `agents` and `lock` too.
    [ -d "$data/keys" ] || rm -rf "$data/agents" "$data/lock"
    rm -rf "$data/background"
    rm -rf "$data/uv" "$data/source" "$data"/node-[0-9][0-9] "$data"/genai-prices-[0-9]* "$data"/fetching-*
    rmdir "$data" 2>/dev/null || true
    say "Removed zenmesh. Homes such as ~/.zenmesh were kept, including their keys."
  else
    say "Found no zenmesh installation by this script for this user."
  fi
}

main() {
  url='' ref='' action=install modify_path=yes restart=yes
  for word in "$@"; do
    case $word in
      -h | --help) usage && return ;;
      --uninstall) action=uninstall ;;
      --no-modify-path) modify_path= ;;
      --no-restart) restart= ;;
      -*) misuse "unknown option $word." ;;
      *)
        if [ -z "$url" ]; then url=${word#git+}; elif [ -z "$ref" ]; then ref=$word; else
          misuse "too many arguments."
        fi
        ;;
    esac
  done
  [ -d "${HOME:-}" ] || fail "\$HOME is not a directory."
  [ -z "${SUDO_USER:-}" ] || [ "$(id -u)" != 0 ] || fail "run this without sudo: it installs zenmesh for one user."
  case ${XDG_DATA_HOME:-} in
    /*) data=$XDG_DATA_HOME/zenmesh ;;
    *) data=$HOME/.local/share/zenmesh ;;
  esac
  "$action"
}

main "$@" </dev/null
