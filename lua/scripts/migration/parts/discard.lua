-- On the target: deletes the copies that were not used. ARGV: deadline, then the hash tag of each slot.
--#include ../prologue
--#include delete_copies

for i = 2, #ARGV do
  delete_copies(ARGV[i])
end
return 0
