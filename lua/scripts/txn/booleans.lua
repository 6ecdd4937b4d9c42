-- The server converts the booleans in all results by the last call of redis.setresp(), but each script has made its own
-- choice. This selects RESP3, and replaces the booleans of the other scripts with what RESP2 makes of them.

local NULL = type -- the server converts a function to a null
local converted = {}

local function convert_booleans(value)
  if type(value) == 'boolean' then
    return value and 1 or NULL
  elseif type(value) == 'table' and not converted[value] then
    converted[value] = true
    for field, element in pairs(value) do
      local replacement = convert_booleans(element)
      if replacement ~= element then
        value[field] = replacement
      end
    end
  end
  return value
end

for i = 2, #results do
  if not results.in_resp3[i] then
    convert_booleans(results[i])
  end
end
redis.setresp(3)
