# Prints the summary of scripts/test from its results, and exits with 1 if a test has failed.
BEGIN { FS = "\t"; NAMED = 3 }

{ total[$1]++ }
$1 == "failed" { failures = failures "failed: " $2 " (" $3 ")\n" }
$1 == "skipped" {
  if (!skipped[$3]++) reasons[++kinds] = $3
  if (skipped[$3] <= NAMED) names[$3] = names[$3] (skipped[$3] > 1 ? ", " : "") $2
}

END {
  print "\n==> summary"
  for (i = 1; i <= kinds; i++) {
    why = reasons[i]
    more = skipped[why] > NAMED ? " and " skipped[why] - NAMED " more" : ""
    printf "skipped %d: %s\n    %s%s\n", skipped[why], why, names[why], more
  }
  printf "%s%d passed, %d failed, %d skipped in %d s; %s lists them\n", \
    failures, total["passed"], total["failed"], total["skipped"], seconds, FILENAME
  exit total["failed"] > 0
}
