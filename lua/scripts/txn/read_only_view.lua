-- Returns a table that has the fields of `overrides`, and otherwise behaves like the server's read-only `original`.

local function read_only_view(overrides, original)
  return setmetatable({}, { __index = setmetatable(overrides, { __index = original }), __newindex = original, __metatable = false })
end
