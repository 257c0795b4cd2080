# Which files of a project ./upload.sh sends. Its functions run in the folder of the project.

# The patterns in the file ship or omit, with the ./ that find prints.
patterns_in() { [ ! -e "$1" ] || sed -E '/^(#|$)/d; s,^\.?/,,; s,/$,,; s,^,./,' "$1"; }
SHIP=$(patterns_in ship)
OMIT=$(patterns_in omit)

# find_except PATTERNS EXPRESSION...: like find, without the paths of these patterns and the files that never ship.
find_except() {
    local each tests=(-name .git)
    # Without its SQLite file, a project that is not set up for totora cannot serve old rows.
    for each in .venv venv __pycache__ .complete .checksum ca.key '*.'{db,sqlite,sqlite3}{,-wal,-shm,-journal}; do
        tests+=(-o -name "$each")
    done
    while IFS= read -r each; do tests+=(-o -path "$each"); done <<<"$1"
    find . \( "${tests[@]}" \) -prune -o "${@:2}"
}

pack() { find_except "$OMIT" -print0 | tar -cf - --no-recursion --null -T -; }

# It does not ask git, which may be missing, or refuse a folder of another user.
is_in_git() (
    cd -P .
    until [ -e .git ]; do [ "$PWD" != / ] && cd .. || exit 1; done
)

# git does not look into submodules and other nested repositories, so each is asked.
ignored_files() {
    local root
    find_except "$OMIT" -type d -print | while IFS= read -r root; do
        [ -e "$root/.git" ] || { [ "$root" = . ] && is_in_git; } || continue
        git -C "$root" ls-files -z --others --ignored --exclude-standard | tr '\0' '\n' |
            root=$root awk '{ sub("/$", ""); print ENVIRON["root"] "/" $0 }' || exit 1
    done
}

# The files that you have not listed, apart from those that a build is expected to make.
unlisted_files() {
    local listed=$OMIT$'\n'$SHIP built
    # Django's STATIC_ROOT may have any name, so the files of collectstatic identify it too.
    built=$(printf '%s\n' '*.whl' '*/static' '*/staticfiles'
        find_except "$OMIT" -print | sed -nE 's,^(\./.+)/(staticfiles\.json|admin/css/base\.css)$,\1,p')
    find_except "$listed"$'\n'"$built" -print
    find_except "$listed" \( -name '.env*' -o -name '*.py' \) -print
}

# Only you can tell local settings from a generated file that production needs.
require_ignored_files_listed() {
    local ignored undecided
    ignored=$(ignored_files) || fail "git cannot tell which files of the project it ignores"
    undecided=$(export LC_ALL=C; comm -12 <(sort -u <<<"$ignored") <(unlisted_files | sort -u))
    [ -z "$undecided" ] || fail "git ignores these files, so they may be meant only for your computer:
$(awk -F/ '++count[$2] <= 5 { print "    " substr($0, 3) } count[$2] == 6 { print "    and more in " $2 }' <<<"$undecided")
Add each file or its folder as a line to the file ship or omit, beside environment. Nothing was uploaded."
}
