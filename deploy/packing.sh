# Which files of a project ./upload.sh sends. Its functions run in the folder of the project.

# The patterns in the file ship or omit, with the ./ that find prints. Only * is special.
patterns_in() { [ ! -e "$1" ] || sed -E 's/[[?\\]/\\&/g; /^(#|$)/d; s,^\.?/,,; s,/$,,; s,^,./,' "$1"; }
# paths_in PATTERNS: the same lines, without their escapes.
paths_in() { sed -E 's/\\(.)/\1/g' <<<"$1"; }
SHIP=$(patterns_in ship)
OMIT=$(patterns_in omit)

# Lists have one path in each line, so this replaces the line breaks within names.
as_lines() { LC_ALL=C tr '\0\n' '\n\1'; }
# only_in LIST, not_in LIST: they filter their input, and keep its order.
filter() { LC_ALL=C awk -v keep="$1" 'NR == FNR { list[$0]; next } ($0 in list) == keep' <(printf '%s\n' "$2") -; }
only_in() { filter 1 "$1"; }
not_in() { filter 0 "$1"; }

# find_except PATTERNS [TEST...]: like find, without the paths of these patterns and the files that never ship.
find_except() {
    local each tests=(-name .git)
    # Without its SQLite file, a project that is not set up for totora cannot serve old rows.
    for each in .venv venv __pycache__ .complete .checksum ca.key '*.'{db,sqlite,sqlite3}{,-wal,-shm,-journal}; do
        tests+=(-o -name "$each")
    done
    while IFS= read -r each; do tests+=(-o -path "$each"); done <<<"$1"
    find . \( "${tests[@]}" \) -prune -o "${@:2}" -print0 | as_lines
}

# pack OMITTED
pack() { find_except '' | not_in "$1" | LC_ALL=C tr '\n\1' '\0\n' | tar -cf - --no-recursion --null -T -; }

# It does not ask git, which may be missing, or refuse a folder of another user.
is_in_git() (
    cd -P .
    until [ -e .git ]; do [ "$PWD" != / ] && cd .. || exit 1; done
)

# git_files OPTION...: git does not look into submodules and other nested repositories, so each is asked.
git_files() {
    local root
    find_except '' -type d | while IFS= read -r root; do
        [ -e "$root/.git" ] || { [ "$root" = . ] && is_in_git; } || continue
        git -C "$root" ls-files -z "$@" | as_lines |
            root=$root awk '{ sub("/$", ""); print ENVIRON["root"] "/" $0 }' || exit 1
    done || fail "git cannot tell which files of the project it ignores"
}

# The files that ship does not list, apart from those that a build is expected to make.
optional_files() {
    local built
    # Django's STATIC_ROOT may have any name, so the files of collectstatic identify it too.
    built=$(printf '%s\n' '*.whl' '*/static' '*/staticfiles'
        find_except '' | sed -nE 's,^(\./.+)/(staticfiles\.json|admin/css/base\.css)$,\1,p')
    { find_except "$SHIP"$'\n'"$built"; find_except "$SHIP" \( -name '.env*' -o -name '*.py' \); } | LC_ALL=C sort -u
}

# summary LIST: a few paths of each folder at the top.
summary() { awk -F/ '++count[$2] <= 5 { print "    " substr($0, 3) } count[$2] == 6 { print "    and more in " $2 }' <<<"$1"; }

# Prints the paths to leave out. It fails at an ignored file that is not listed, because only you can
# tell local settings from a generated file that production needs.
omitted_files() {
    local ignored tracked optional unmatched undecided omitted both
    both=$(paths_in "$SHIP" | only_in "$(paths_in "$OMIT")")
    [ -z "$both" ] || fail "both ship and omit have these lines:
$(summary "$both")
Remove each from one of them. Nothing was uploaded."
    ignored=$(git_files --others --ignored --exclude-standard) && tracked=$(git_files --cached) &&
        optional=$(optional_files) && unmatched=$(find_except "$OMIT") || exit 1
    undecided=$(only_in "$ignored" <<<"$optional" | only_in "$unmatched")
    [ -z "$undecided" ] || fail "git ignores these files, so they may be meant only for your computer:
$(summary "$undecided")
Add each file or its folder as a line to the file ship or omit, beside environment. Nothing was uploaded."
    omitted=$(find_except '' ! -type d | not_in "$unmatched" | not_in "$(paths_in "$SHIP")")
    # A guess would drop a file that production needs, or send a private one. So only its own line decides.
    undecided=$(not_in "$(not_in "$tracked" <<<"$optional")" <<<"$omitted" | not_in "$(paths_in "$OMIT")")
    [ -z "$undecided" ] || fail "the file omit matches these files, but they are tracked, built, or matched by ship:
$(summary "$undecided")
Narrow that line, or add the whole path of each file to ship or omit. Nothing was uploaded."
    printf '%s\n' "$omitted"
}
