--keyway
-- DBSIZE. The count for a large database is that of its slot, so that it takes constant time.
--#include slot

return slot and slot_size > 10000 and slot_size or #stored_names(ALL)
