# Reports to the test's witness, which decides how long the job takes and whether it fails.
set -e
job=$(cat)
wget -q -O /dev/null "$WITNESS/started/$job/$WARREN_MESSAGE_ATTEMPT"
sleep 0.1
wget -q -O /dev/null "$WITNESS/finished/$job/$WARREN_MESSAGE_ATTEMPT"
