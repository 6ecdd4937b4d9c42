-- Returns the source text that a reader function for load() produces.
local function read_source(reader)
  local pieces = {}
  for piece in reader do
    if piece == '' then
      break
    end
    pieces[#pieces + 1] = piece
  end
  return table.concat(pieces)
end
