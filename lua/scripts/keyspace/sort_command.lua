-- Runs the SORT or SORT_RO command in ARGV. It follows the preamble, which resolves the patterns (see sort.lua).
return redis.pcall(#ARGV[1] == 4 and 'sort' or 'sort_ro', unpack(ARGV, 2))
