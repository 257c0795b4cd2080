# Lets root use the command totora after a login.
if [ "$(id -u)" = 0 ]; then
    set -a; . /etc/totora/environment; set +a
    export PATH="$PATH:/opt/totora/bin"
fi
