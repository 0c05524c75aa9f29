# Completion of odradek for fish. The program returns the candidates, each with its help after a tab.
function __odradek_candidates
    set -l earlier (commandline -opc)
    set -l current (commandline -ct | string unescape)
    set -l program (string replace -r '^~' $HOME -- $earlier[1])
    type -q $program; and $program __complete fish -- $earlier "$current" 2>/dev/null
end
complete -c odradek -f -a '(__odradek_candidates)'
