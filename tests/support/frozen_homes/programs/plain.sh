# Returns its input, a JSON string. An input with "fail" fails, and one with "held" waits for a file of its name.
word=$(tr -d '"')
case $word in
  *fail*) exit 3 ;;
  *held*) until [ -e "$LEDGER.$word" ]; do sleep 0.1; done ;;
esac
echo "$word" >>"$LEDGER"
echo "\"$word\""
