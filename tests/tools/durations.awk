# Prints `SECONDS s  NAME` for each test in the output of the test runners that tests/run uses.

function report(seconds, name) { printf "%7.1f s  %s\n", seconds, name }
function from_field(first,    text, field) {
  text = $first
  for (field = first + 1; field <= NF; field++) text = text " " $field
  return text
}

# pytest --durations
/^[0-9.]+s call / { report($1 + 0, from_field(3)) }

# tests/clients/java/src/Suite.java
/^(ok|FAILED) +[0-9]+ ms  / { report($2 / 1000, "java: " from_field(4)) }

# go test -v
/^--- (PASS|FAIL): / { report(substr($4, 2) + 0, "go: " $3) }

# node --test, as TAP
/^(not )?ok [0-9]+ - / { node_test = substr($0, index($0, " - ") + 3) }
/^  duration_ms: / { report($2 / 1000, "node: " node_test) }

# cargo test reports time for each test program only.
/^ +Running / { program = $NF; gsub(/.*\/|-[0-9a-f]+\)$/, "", program) }
/^ +Doc-tests / { program = "doc-tests of " $2 }
/^test result: / { report($NF + 0, "cargo: " program) }
