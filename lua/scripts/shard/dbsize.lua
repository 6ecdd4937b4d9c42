--keyway
-- DBSIZE: the number of keys that the selected database has on this node.
--#include databases

return size_of_selected()
