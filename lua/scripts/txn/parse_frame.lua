-- Returns the arguments of a command in RESP.
local function parse_frame(frame)
  local args, position = {}, find(frame, '\n', 1, true) + 1
  while position < #frame do
    local length, first = match(frame, '^%$(%d+)\r\n()', position)
    position = first + length + 2
    args[#args + 1] = sub(frame, first, position - 3)
  end
  return args
end
