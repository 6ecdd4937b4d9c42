-- ARGV[1] has one command per line. Returns the zero-based numbers of those that are denied or unknown. Runs none of them.
local denied, row = {}, 0
for line in ARGV[1]:gmatch('[^\n]+') do
  local args = {}
  for arg in line:gmatch('%S+') do
    args[#args + 1] = arg
  end
  local known, allowed = pcall(redis.acl_check_cmd, unpack(args))
  if not (known and allowed) and (known or not line:find('^KW%.')) then -- a missing module has its own report
    denied[#denied + 1] = row
  end
  row = row + 1
end
return denied
