# Turns the log of one part of scripts/test into lines of results. Variables: `part`, its exit `status`, the log's `file`.
#
# A part is either `cargo test -- --show-output` or a single test. A test that cannot run prints "skipped: REASON"
# and passes, since Rust's test harness cannot skip a test at run time.
BEGIN { OFS = "\t" }

# Cargo names each test program, as in "Running unittests src/lib.rs (target/debug/deps/dunlin_lb-0123abcd)".
/^ +Running .*\)$/ {
  program = $NF
  sub(/.*\//, "", program)
  sub(/-[0-9a-f]+\)$/, "", program)
}

# The lists at the end are read instead of the progress lines, into which child processes may write.
/^successes:$/ { list = "passed"; count = 0; next }
/^failures:$/ { record(); list = "failed"; next }
/^test result: / { record(); list = test = ""; next }
/^---- .* stdout ----$/ { test = program "::" $2 }
/^skipped: / { reason[test] = substr($0, 10) }
list && /^    [^ ]+$/ { names[++count] = program "::" $1; next }
# Any other text is the output of a test, and so were the indented lines before it.
NF { count = 0 }

function record(    i) {
  for (i = 1; i <= count; i++) result(list, names[i], reason[names[i]])
  count = 0
}

function result(outcome, name, why) {
  seen[outcome] = 1
  if (outcome == "failed") print outcome, name, file
  else if (why != "") print "skipped", name, why
  else print outcome, name
}

END {
  if (status != 0 && !seen["failed"]) result("failed", part)
  if (status == 0 && !seen["passed"]) result("passed", part, reason[""])
}
