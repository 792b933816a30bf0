"""Does the same as job.sh, as a function that knows nothing about Warren."""

import os
import time
from urllib.request import urlopen

import functions_framework


@functions_framework.cloud_event
def job(event):
    run = f"{event.data.decode()}/{event['attempt']}"
    urlopen(f"{os.environ['WITNESS']}/started/{run}").close()
    time.sleep(0.1)
    urlopen(f"{os.environ['WITNESS']}/finished/{run}").close()
