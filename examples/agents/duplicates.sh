#!/bin/sh
# A shell agent that finds duplicate files in a directory. It is a plain program (mode = "once").
#
#     zenmesh task submit --type duplicates --dir photos/ --wait
#
# It prints groups of identical files, separated by empty lines.
set -eu
find . -type f -size +0 -exec sha256sum {} + | sort | awk '
    { hash = $1; sub(/^[^ ]+ +\*?/, "") }
    hash == last { if (first != "") print first; first = ""; print; same = 1; next }
    { if (same) print ""; same = 0; last = hash; first = $0 }'
