--keyway
-- DBSIZE: the number of keys that the selected database has on this node.
--#include selected

return database_keys.count()
