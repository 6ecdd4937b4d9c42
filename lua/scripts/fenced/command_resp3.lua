-- Runs the command in ARGV for a RESP3 client if the fencing token is valid.
--#include check
--#include ../resp3

return in_resp3(ARGV, #ARGV, true)
