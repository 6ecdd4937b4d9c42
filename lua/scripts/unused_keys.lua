-- Precedes a script whose unused keys the proxy has sent as the first arguments, and puts them back into KEYS. Their
-- positions are in ascending order. See lua/rewrite/script_plan.h.

for _, position in ipairs({ PROXY_POSITIONS }) do
  table.insert(KEYS, position, table.remove(ARGV, 1))
end
