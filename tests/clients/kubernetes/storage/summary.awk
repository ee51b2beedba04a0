# Reads expected.tsv and then the suites' logs, and prints the counts. Fails if a test fails or is
# skipped without being listed, if a listed test passes, or if a suite has not run to its end.

function problem(text) {
    print "UNEXPECTED: " text
    problems++
}

FILENAME ~ /\.tsv$/ {
    if ($0 !~ /^(#|$)/) {
        split($0, columns, "\t")
        expected[columns[1]] = columns[2]
        reasons[columns[1]] = columns[3]
    }
    next
}

FNR == 1 {
    suite = FILENAME
    sub(/.*\//, "", suite)
    sub(/\.log$/, "", suite)
    suites[++suite_count] = suite
}

/^ *--- (PASS|FAIL|SKIP): / {
    verdict = substr($2, 1, 4)
    test = suite "/" $3
    counts[suite, verdict]++
    totals[verdict]++
    has_run[test] = 1
    listed = test in expected ? expected[test] : "PASS"
    if (verdict != listed) {
        problem(test ": " verdict " instead of " listed)
    } else if (verdict != "PASS") {
        print verdict " as expected: " test ": " reasons[test]
    }
}

# After a panic or a timeout, this line is missing, and the remaining tests have not run.
/^(PASS|FAIL)$/ { has_ended[suite] = 1 }

/^exit status of the suite: / {
    if (!has_ended[suite]) {
        problem(suite " has stopped early")
    } else if ($NF != 0 && !counts[suite, "FAIL"]) {
        problem(suite " has exited with status " $NF)
    }
}

END {
    for (test in expected) {
        if (selection == "" && !(test in has_run)) problem(test " is listed, but has not run")
    }
    if (!totals["PASS"]) problem("no test has passed")

    row = "%-20s %8s %8s %8s\n"
    printf row, "tests and subtests", "passed", "failed", "skipped"
    for (i = 1; i <= suite_count; i++) {
        suite = suites[i]
        printf row, suite, counts[suite, "PASS"] + 0, counts[suite, "FAIL"] + 0, counts[suite, "SKIP"] + 0
    }
    printf row, "all", totals["PASS"] + 0, totals["FAIL"] + 0, totals["SKIP"] + 0
    print problems + 0 " unexpected results"
    exit (problems > 0)
}
