-- Defines `selector`, with which the module answers for the selected database (base/database_selector.h). If such a call
-- fails, the node has no module, or would reject the command without the selector too.
--#include enter_slot

local selector = 'KW.DB:' .. (slot_prefix or ARGV[2] == '0' and '!' .. ARGV[1] or string.match(ARGV[1], '<db' .. ARGV[2] .. '%a>'))
