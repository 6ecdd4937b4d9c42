-- Precedes each write of a FENCED transaction. The record is the last key and the token is the last argument. Both are
-- removed, so the code that follows sees only its own. The block hides the variables from that code.
do
  --#include record

  if not contains_token(read_record(table.remove(KEYS)), table.remove(ARGV)) then
    return { err = 'STALETOKEN The fence record was removed during the transaction. This command did not run.' }
  end
end
