#compdef odradek
# Completion of odradek for zsh. The program returns the candidates as WORD or WORD:HELP.
_odradek() {
    local -a replies whole partial
    local program=${${(Q)words[1]}/#\~/$HOME}
    replies=(${(f)"$($program __complete zsh -- "${(@Q)words[1,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null)"})
    # A word such as topic/ or retention.ms= continues.
    partial=(${(M)replies:#*[/=]})
    whole=(${replies:#*[/=]})
    _describe odradek whole -- partial -S ''
}

if [[ $funcstack[1] == _odradek ]]; then
    _odradek "$@"
else
    compdef _odradek odradek
fi
