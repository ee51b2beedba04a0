# shellcheck shell=bash
# Lets a test run the commands of the manual as they are written.

# code_block PAGE HEADING NUMBER: prints that code block of the section. Fails if there is none.
code_block() {
    awk -v heading="## $2" -v wanted="$3" '/^## / { inside = $0 == heading }
        inside && /^```/ { fences++; next }
        inside && fences == 2 * wanted - 1 { print; found = 1 }
        END { if (!found) print FILENAME " has no block " wanted " in " heading >"/dev/stderr"; exit !found }' "$1"
}
