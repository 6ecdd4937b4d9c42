-- On the target: runs KW.PARTS (module/mover/slot_copies.c), unless it is too late. ARGV: deadline, then its arguments.
--#include ../deadline

return redis.pcall('KW.PARTS', unpack(ARGV, 2))
