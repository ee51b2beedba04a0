# Reads the output of `cargo test`. Names each test that has failed or has not finished, and then prints
# one line of totals. A test program that was stopped has no result of its own, and counts as one failure.

function report_failure(name) {
    if (!(name in reported)) print "failed: " name
    reported[name] = 1
}

function end_program(name) {
    if (is_running) {
        failed++
        if (last != "") unfinished[last] = 1
        for (name in unfinished) print "did not finish: " name
    }
    is_running = 0
    last = ""
    split("", unfinished)
    split("", reported)
}

/^running [0-9]+ tests?$/ {
    end_program()
    is_running = 1
}

# With several threads, this line is the only trace of a test that hangs.
/^test [^ ]+ has been running for over/ { unfinished[$2] = 1 }

# With one thread, the name comes before the test runs, and the verdict may follow on a later line.
/^test [^ ]+ (- should panic )?\.\.\. / {
    delete unfinished[$2]
    last = ($0 ~ /\.\.\. (ok|FAILED|ignored)/) ? "" : $2
    if ($NF == "FAILED") report_failure($2)
}

is_in_list && /^    [^ ]+$/ { report_failure($1) }
!/^    / { is_in_list = ($0 == "failures:") }

/^test result: / {
    passed += $4
    failed += $6
    skipped += $8
    is_running = 0
}

END {
    end_program()
    printf "total: %d passed, %d failed, %d skipped\n", passed, failed, skipped
}
