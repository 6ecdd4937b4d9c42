-- Defines `database_keys`, which iterates over the stored names of the selected database, wherever it is stored:
--
--   count()        the number of keys, which is an estimate for a large database
--   page(cursor)   some names and the next cursor; the first and the last cursor are '0'
--   random()       one name, or false
--
-- It follows enter_slot.lua.
--#include node_keys

local database_keys = slot_prefix and slot_keys(slot_prefix) or node_keys()
